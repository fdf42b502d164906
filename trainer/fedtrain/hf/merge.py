"""Merges an adapter into its base model, for `fedtrain export --merge`.

The result is a whole model, which `from_pretrained` and inference servers open without PEFT. The
merge runs on the CPU in fp32. An adapter that was trained on quantized weights is merged into their
dequantized values.

Plain LoRA and trained token rows are merged in blocks from the base model's files. For any other
adapter, PEFT merges the whole model, and the merge first says why and how much memory that takes;
see `merge_method`.

A model that is whole already is saved again by Transformers, which gives its tensors the names and
shapes of the original checkpoints. For some architectures, these differ from those in memory.
"""

import logging
import os
import shutil
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import peft
import torch
import transformers
from peft.tuners.tuners_utils import BaseTunerLayer
from peft.utils.integrations import dequantize_module_weight
from transformers.utils.hub import cached_files

from fedtrain import compat, export
from fedtrain.cards import earlier_export
from fedtrain.common import file_status
from fedtrain.contract import BASE_FILES, MANIFEST_FILE, MODEL_FILE, SCHEMA_FILE, base_digest
from fedtrain.distributed.collective import SingleRank
from fedtrain.errors import ContractError
from fedtrain.files import (
    base_fingerprint,
    base_model,
    companion_files,
    git_lfs,
    hub_download,
    model_history,
    older_readers,
    prediction_layers,
)
from fedtrain.files.adapter_config import BASE_CONFIG_FILE, MERGEABLE_QUANTIZATIONS
from fedtrain.files.layout import TensorFileError
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import open_model
from fedtrain.files.tensorfile import read_text
from fedtrain.hf import base_tokenizer
from fedtrain.hf.merge_blocks import BlockMerger
from fedtrain.hf.merge_method import (
    choose_method,
    read_quantization,
    read_trained_config,
)
from fedtrain.hf.merge_plan import MergePlan, find_different
from fedtrain.hf.tensor_names import choose_conversions
from fedtrain.models.frozen_parameters import find_base_parameters, take_fingerprint

_PREFIX = "base_model.model."
_TOLERANCE = 1e-3
"""The largest change of the outputs, relative to their norm, that counts as rounding."""


def merge(folder: Path, out: Path, dtype: str = "fp32", base: str | None = None) -> Path:
    """Write the adapter in the global model `folder`, merged into its base model, to `out`.

    The arguments are those of `fedtrain.export.export`. Raises ValueError if the result would not
    be the trained model, ContractError (LibraryUnsupported) if a library's version is the cause,
    and OSError if a file cannot be read or written.
    """
    manifest = Manifest.from_json(read_text(folder / MANIFEST_FILE))
    if manifest.files.keys().isdisjoint({CONFIG_FILE, "config.json"}):
        raise ValueError(f"--merge needs a model with an {CONFIG_FILE} or a config.json")
    earlier_export.check_folder(out, manifest.digest, is_adapter=False)
    # save_pretrained would delete another model's shards, and an adapter would be loaded on top.
    if (taken := next(out.glob("*.safetensors"), None)) is not None:
        raise ValueError(f"{taken} exists already; remove it, or use another OUT")
    with tempfile.TemporaryDirectory(prefix="fedtrain-") as place:
        plain, name, revision = Path(place), base, None
        export.export(folder, plain, base=base)
        if CONFIG_FILE in manifest.files:
            config = _read_adapter_config(plain)
            name, revision = config.base_model_name_or_path, config.revision
            weights = _find_weights(name, revision)
            method = choose_method(folder, weights)
            # A base model whose revision the training has pinned needs no check of its digest.
            is_unpinned = base is not None or revision is None
            if method.plan is not None and weights is not None:
                if is_unpinned:
                    _check_base(name, manifest)
                _merge_files(plain, weights, method.plan, out, dtype)
            else:
                print(method.describe_loading(), file=sys.stderr)
                adapted = _load(plain, config)
                if is_unpinned:
                    _check_base(name, manifest)
                expected = base_fingerprint.read_from_schema(read_text(folder / SCHEMA_FILE))
                _compare_frozen(adapted, expected or {})
                _save(_merge_layers(adapted), out, dtype)
        else:
            print(choose_method(folder, folder).describe_loading(), file=sys.stderr)
            _save(_load_whole(plain, base), out, dtype)
        for file in manifest.files.keys() - {CONFIG_FILE, BASE_CONFIG_FILE, "config.json"}:
            shutil.copyfile(plain / file, out / file)
    if name is not None:
        files = _find_folder(name, revision)
        base_tokenizer.restore_files(files, out)
        companion_files.copy_companions(files, out)
    # An imported adapter's history lacks its base model, so look at the one that was merged.
    is_local = CONFIG_FILE in manifest.files and name is not None and os.path.isdir(name)
    earlier = model_history.find_history(Path(str(name))) if is_local else []
    model_history.write_history(out, [*earlier, *model_history.read_own_history(folder)[1]], None)
    return out


def _load_whole(plain: Path, base: str | None) -> Any:
    settings = transformers.AutoConfig.from_pretrained(plain, trust_remote_code=False)
    model, report = _find_class(settings).from_pretrained(plain, output_loading_info=True)
    if odd := sorted({*report["missing_keys"], *report["unexpected_keys"]}):
        raise ValueError(f"only one of the model and its config has {odd[0]!r}; omit --merge")
    base_names: list[str] = []
    if base is not None and (weights := _find_weights(base, None)) is not None:
        with open_model(weights, links=True) as files:
            base_names = list(files.tensors)
    compat.WEIGHT_CONVERSIONS.set(model, choose_conversions(model, base_names))
    return model


def _find_class(settings: Any) -> Any:
    kind = getattr(transformers, (settings.architectures or [""])[0], None)
    if kind is None:
        raise ValueError(f"Transformers has no class for the architecture {settings.architectures}")
    return kind


def _save(model: Any, out: Path, dtype: str) -> None:
    _separate_t5_head(model)
    # Unlike `to`, these leave complex buffers alone, of which Llama 4 has one.
    (model.bfloat16() if dtype == "bf16" else model.float()).save_pretrained(out)
    _rewrite_config(out)
    # safetensors ignores the umask, so a server that runs as another user could not read them.
    for weights in out.glob("*.safetensors"):
        # An SMB mount gives all files one mode, and refuses chmod to all but the mount's user.
        if weights.stat().st_mode != (out / "config.json").stat().st_mode:
            shutil.copymode(out / "config.json", weights)


def _rewrite_config(out: Path) -> None:
    config = out / "config.json"
    texts = older_readers.rewrite_texts({config.name: config.read_text(encoding="utf-8")})
    with open_model(out) as files:
        text = prediction_layers.drop_absent(texts[config.name], files.tensors)
    config.write_text(text, encoding="utf-8")


def _separate_t5_head(model: Any) -> None:
    """Transformers 4 knows only a T5 that is tied and scales its output, or one that is neither."""
    config, head = model.config, model.get_output_embeddings()
    if head is None:
        return
    if older_readers.needs_own_head(config.to_dict()):
        head.weight = torch.nn.Parameter(head.weight.detach().clone())
    elif getattr(config, "scale_decoder_outputs", False) and not torch.equal(
        head.weight, model.get_input_embeddings().weight
    ):
        head.weight = torch.nn.Parameter(head.weight.detach() * config.d_model**-0.5)
        config.scale_decoder_outputs = False


def _find_folder(name: str, revision: str | None) -> Path:
    """The folder with a base model's small files, which loading its weights has not fetched."""
    if os.path.isdir(name):
        return Path(name)
    small = [pattern for pattern in BASE_FILES if "*" not in pattern and pattern != MODEL_FILE]
    options: dict[str, Any] = {compat.RAISE_IF_MISSING.name: False}
    found = cached_files(name, small, revision=revision, **options)
    assert found, "the model's config has been loaded"
    return Path(found[0]).parent


def _read_adapter_config(adapter: Path) -> Any:
    config: Any = peft.PeftConfig.from_pretrained(str(adapter))
    name = config.base_model_name_or_path
    if not name:
        raise ValueError("the adapter names no base model; add --base FOLDER or --base NAME")
    if config.is_prompt_learning:
        raise ValueError(f"an adapter of type {config.peft_type.value} cannot be merged")
    if (pointer := git_lfs.find_pointer(Path(name))) is not None:
        raise ValueError(f"{name}: {pointer}")
    return config


def _merge_files(adapter: Path, files: Path, plan: MergePlan, out: Path, dtype: str) -> None:
    """Merge the exported `adapter` into the base model's `files`, in blocks of rows."""
    settings, recorded = read_trained_config(adapter)
    with (
        open_model(files, links=True) as base,
        open_model(adapter / export.ADAPTER_FILE) as factors,
    ):
        if different := find_different(base, plan):
            raise _explain_difference(different)
        loaded_as = settings.dtype or torch.float32
        merger = BlockMerger(plan, base, factors, read_quantization(recorded), loaded_as)
        out.mkdir(parents=True, exist_ok=True)
        # The files appear only once all are whole.
        with tempfile.TemporaryDirectory(prefix=".merging-", dir=out) as name:
            _save_blocks(merger, settings, files, Path(name), dtype)
            for file in Path(name).iterdir():
                file.replace(out / file.name)


def _find_weights(name: str, revision: str | None) -> Path | None:
    """The folder with a base model's safetensors files, or None if loading it has to say more."""
    try:
        folder = Path(name) if os.path.isdir(name) else hub_download.fetch_unchecked(name, revision)
        open_model(folder, links=True).close()
    except hub_download.FetchError, TensorFileError:
        return None
    return folder


def _save_blocks(merger: BlockMerger, settings: Any, base: Path, out: Path, dtype: str) -> None:
    kind = torch.bfloat16 if dtype == "bf16" else torch.float32
    merger.write(out, kind)
    for part in (settings, *(getattr(settings, name, None) for name in settings.sub_configs)):
        if part is not None:
            part.dtype = kind
    settings.save_pretrained(out)
    _rewrite_config(out)
    if file_status.is_file(base / "generation_config.json"):
        shutil.copyfile(base / "generation_config.json", out / "generation_config.json")


def _load(adapter: Path, config: Any) -> Any:
    """The PeftModel for an exported adapter. Raises ValueError if its base model does not fit."""
    name = config.base_model_name_or_path
    model, random = _load_base(adapter, config)
    with open_model(adapter / export.ADAPTER_FILE) as file:
        trained = set(file.tensors)
    if lost := sorted(tensor for tensor in random if _PREFIX + tensor not in trained):
        raise ValueError(f"neither {name} nor the adapter has {lost[0]!r} in the trained shape")
    adapted = peft.PeftModel.from_pretrained(model, adapter, torch_device="cpu").eval()
    expected = peft.get_peft_model_state_dict(adapted, save_embedding_layers=False)
    if odd := sorted(trained ^ expected.keys()):
        raise ValueError(f"the adapter does not fit {name}: only one of them has {odd[0]!r}")
    return adapted


def _load_base(adapter: Path, config: Any) -> tuple[Any, set[str]]:
    """The base model as the script configured it, and the tensors that its files do not have."""
    name, options = config.base_model_name_or_path, {"revision": config.revision}
    settings = transformers.AutoConfig.from_pretrained(name, trust_remote_code=False, **options)
    stored = getattr(settings, "quantization_config", None)
    if stored is not None and stored.get("quant_method") not in MERGEABLE_QUANTIZATIONS:
        raise ValueError(f"{name} is quantized; name the unquantized model with --base")
    if stored is not None and stored["quant_method"] == "mxfp4":
        compat.require_version("transformers", "5.24", "merges into MXFP4 weights wrongly")
    quantization = None
    if file_status.exists(adapter / BASE_CONFIG_FILE):
        settings, recorded = read_trained_config(adapter)
        quantization = None if stored else read_quantization(recorded)
    kind = _find_class(settings)
    load = partial(
        kind.from_pretrained, name, config=settings, ignore_mismatched_sizes=True, **options
    )
    dtype = settings.dtype or torch.float32
    if stored is not None:
        settings.quantization_config = stored | {"dequantize": True}
    # Transformers would call the adapter's head newly initialized; `_load` checks that it is not.
    logger = logging.getLogger("transformers")
    level = logger.level
    logger.setLevel(logging.ERROR)
    try:
        model, report = load(dtype=torch.float32, output_loading_info=True)
    finally:
        logger.setLevel(level)
    compat.repair_llama4(model)
    if stored is not None:
        model = _dequantize(model)
    if quantization is not None:
        _copy_dequantized(
            load(dtype=dtype, quantization_config=quantization, device_map="cpu"), model
        )
    return model, {*report["missing_keys"], *(tensor for tensor, *_ in report["mismatched_keys"])}


def _dequantize(model: Any) -> Any:
    """A model from quantized files, in fp32. Other methods than bitsandbytes do it on loading."""
    return (model.dequantize() if getattr(model, "is_quantized", False) else model).float()


def _copy_dequantized(quantized: Any, model: Any) -> None:
    """Give `model` the rounded weights of `quantized`, whose errors the adapter has learned."""
    for name, layer in quantized.named_modules():
        if type(getattr(layer, "weight", None)).__name__ in ("Params4bit", "Int8Params"):
            weight, target = dequantize_module_weight(layer).float(), model.get_submodule(name)
            # GPT-2's Conv1D stores its weight transposed, until bitsandbytes makes it a Linear.
            weight = weight.T if type(target).__name__ == "Conv1D" else weight
            target.weight = torch.nn.Parameter(weight.contiguous())


def _check_base(name: str, manifest: Manifest) -> None:
    if manifest.base_model is None or not os.path.isdir(name):
        print(f"{name} was not compared with the base model of the training", file=sys.stderr)
        return
    folder, wanted = Path(name), manifest.base_model
    if (found := base_model.compute_digest(folder)) == wanted:
        return
    # A copy of `model.base.hub` may have other files too.
    fetched = base_model.hash_files(folder, hub_download.choose_files(folder, wanted))
    if base_digest(fetched) != wanted:
        raise ValueError(f"{name} has the digest {found}, not {wanted} as in training")


def _compare_frozen(adapted: Any, expected: base_fingerprint.Fingerprint) -> None:
    """Raise ValueError unless the frozen tensors are those that the adapter was trained on.

    The files' digest cannot show that, because a script may change the model after loading it.
    """
    found = take_fingerprint(find_base_parameters(adapted, ()), SingleRank())
    for name in sorted(found.keys() & expected.keys()):
        if not found[name].matches(expected[name]):
            raise _explain_difference(name)


def _explain_difference(name: str) -> ValueError:
    return ValueError(
        f"{name!r} of the base model differs from the tensor that the adapter was trained on; name "
        "the right model with --base, or if the script changed it, export without --merge and load "
        "the adapter on the model as the script builds it"
    )


def _merge_layers(adapted: Any) -> Any:
    """Merge the adapter. Raises ValueError if that changes what a text model computes."""
    before = _probe(adapted.get_base_model())
    _untie_head(adapted.get_base_model())
    if older_readers.needs_own_head(adapted.config.to_dict()):
        adapted.config.tie_word_embeddings = False  # or PEFT warns that the merge has untied it
    merged = adapted.merge_and_unload(safe_merge=True)
    after = _probe(merged)
    if not torch.dist(before, after) <= _TOLERANCE * before.norm():
        raise ValueError(
            "merging changes the model's outputs, as it does if an adapter is on a layer that "
            "shares its weight with another; export the adapter without --merge"
        )
    inputs, outputs = merged.get_input_embeddings(), merged.get_output_embeddings()
    if outputs is not None and inputs.weight is not outputs.weight:
        # The adapter has replaced one of them, and loading must not tie them again.
        for config in (merged.config, merged.config.get_text_config()):
            config.tie_word_embeddings = torch.equal(inputs.weight, outputs.weight)
    return merged


def _untie_head(model: Any) -> None:
    """Give a tied output layer its own weight, if it or the embeddings have an adapter."""
    layers = model.get_input_embeddings(), model.get_output_embeddings()
    if layers[1] is None or not any(isinstance(layer, BaseTunerLayer) for layer in layers):
        return
    inputs, outputs = (getattr(layer, "base_layer", layer) for layer in layers)
    if inputs.weight is outputs.weight:
        outputs.weight = torch.nn.Parameter(outputs.weight.detach().clone())
        note = "the merged model no longer ties its output layer to its embeddings"
        print(f"{note}; check that your server supports that for this model", file=sys.stderr)


def _probe(model: Any) -> torch.Tensor:
    """The model's output for a few tokens, or zero if it does not read text."""
    if model.main_input_name != "input_ids":
        return torch.zeros(1)
    tokens = torch.arange(3, 7).unsqueeze(0)
    decoder = {"decoder_input_ids": tokens} if model.config.is_encoder_decoder else {}
    with torch.no_grad():
        output: torch.Tensor = model(input_ids=tokens, **decoder)[0]
    return output


def main(arguments: Sequence[str] | None = None) -> int:
    """Run `fedtrain export --merge` and return its exit code."""
    options = export.parse_arguments(arguments)
    compat.warn_of_old_versions()
    try:
        print(merge(options.folder, options.out, options.dtype, options.base))
    except (ValueError, OSError, ContractError) as error:
        print(f"cannot merge {options.folder}: {error}", file=sys.stderr)
        return 1
    return os.EX_OK


if __name__ == "__main__":
    sys.exit(main())
