"""Merges an adapter into its base model, for `fedtrain export --merge`.

The result is a whole model, which `from_pretrained` and inference servers open without PEFT. The
merge runs on the CPU in fp32, so it needs four bytes of memory for each parameter. An adapter
that was trained on weights quantized by bitsandbytes is merged into their dequantized values.
"""

import importlib.util
import json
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
from peft.utils.integrations import dequantize_module_weight

from fedtrain import export
from fedtrain.contract import MANIFEST_FILE, SCHEMA_FILE
from fedtrain.distributed.collective import SingleRank
from fedtrain.files import base_fingerprint, base_model, git_lfs, hub_download, model_history
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import open_model
from fedtrain.files.tensorfile import read_text
from fedtrain.models.frozen_parameters import find_base_parameters, take_fingerprint

_PREFIX = "base_model.model."
_TOLERANCE = 1e-3
"""The largest change of the outputs, relative to their norm, that counts as rounding."""


def merge(folder: Path, out: Path, dtype: str = "fp32", base: str | None = None) -> Path:
    """Write the adapter in the global model `folder`, merged into its base model, to `out`.

    The arguments are those of `fedtrain.export.export`. Raises ValueError if the result would not
    be the trained model, and OSError if a file cannot be read or written.
    """
    manifest = Manifest.from_json(read_text(folder / MANIFEST_FILE))
    if CONFIG_FILE not in manifest.files:
        raise ValueError(f"--merge is for adapters, and this model has no {CONFIG_FILE}")
    # save_pretrained would delete another model's shards, and an adapter would be loaded on top.
    if (taken := next(out.glob("*.safetensors"), None)) is not None:
        raise ValueError(f"{taken} exists already; remove it, or use another OUT")
    with tempfile.TemporaryDirectory(prefix="fedtrain-") as place:
        adapter = Path(place)
        export.export(folder, adapter, base=base)
        adapted = _load(adapter, manifest, base)
        _compare_frozen(adapted, folder)
        merged = _merge_layers(adapted)
        merged.to(torch.bfloat16 if dtype == "bf16" else torch.float32).save_pretrained(out)
        for name in manifest.files.keys() - {CONFIG_FILE, BASE_CONFIG_FILE, "config.json"}:
            shutil.copyfile(adapter / name, out / name)
        used = Path(adapted.active_peft_config.base_model_name_or_path)
    # An imported adapter's history lacks its base model, so look at the one that was merged.
    earlier = model_history.find_history(used) if used.is_dir() else []
    model_history.write_history(out, [*earlier, *model_history.read_own_history(folder)[1]], None)
    return out


def _load(adapter: Path, manifest: Manifest, base: str | None) -> Any:
    """The PeftModel for an exported adapter. Raises ValueError if its base model is another one."""
    config: Any = peft.PeftConfig.from_pretrained(str(adapter))
    name = config.base_model_name_or_path
    if not name:
        raise ValueError("the adapter names no base model; add --base FOLDER or --base NAME")
    if config.is_prompt_learning:
        raise ValueError(f"an adapter of type {config.peft_type.value} cannot be merged")
    if (pointer := git_lfs.find_pointer(Path(name))) is not None:
        raise ValueError(f"{name}: {pointer}")
    model, random = _load_base(adapter, config)
    with open_model(adapter / export.ADAPTER_FILE) as file:
        trained = set(file.tensors)
    if lost := sorted(tensor for tensor in random if _PREFIX + tensor not in trained):
        raise ValueError(f"neither {name} nor the adapter has {lost[0]!r} in the trained shape")
    adapted = peft.PeftModel.from_pretrained(model, adapter, torch_device="cpu").eval()
    expected = peft.get_peft_model_state_dict(adapted, save_embedding_layers=False)
    if odd := sorted(trained ^ expected.keys()):
        raise ValueError(f"the adapter does not fit {name}: only one of them has {odd[0]!r}")
    if base is not None or config.revision is None:  # Otherwise the training has pinned it.
        _check_base(name, manifest)
    return adapted


def _load_base(adapter: Path, config: Any) -> tuple[Any, set[str]]:
    """The base model as the script configured it, and the tensors that its files do not have."""
    name, options = config.base_model_name_or_path, {"revision": config.revision}
    settings = transformers.AutoConfig.from_pretrained(name, trust_remote_code=False, **options)
    if getattr(settings, "quantization_config", None) is not None:
        raise ValueError(f"{name} is quantized; name the unquantized model with --base")
    quantization = None
    if (adapter / BASE_CONFIG_FILE).exists():
        trained = json.loads((adapter / BASE_CONFIG_FILE).read_text(encoding="utf-8"))
        quantization = _read_quantization(trained.pop("quantization_config", None))
        trained.pop("use_cache", None)  # Training turns it off, which makes generating slow.
        settings = transformers.CONFIG_MAPPING[trained["model_type"]].from_dict(trained)
    kind = getattr(transformers, (settings.architectures or [""])[0], None)
    if kind is None:
        raise ValueError(f"Transformers has no class for the architecture {settings.architectures}")
    load = partial(
        kind.from_pretrained, name, config=settings, ignore_mismatched_sizes=True, **options
    )
    dtype = settings.dtype or torch.float32
    model, report = load(dtype=torch.float32, output_loading_info=True)
    if quantization is not None:
        _copy_dequantized(
            load(dtype=dtype, quantization_config=quantization, device_map="cpu"), model
        )
    return model, {*report["missing_keys"], *(tensor for tensor, *_ in report["mismatched_keys"])}


def _read_quantization(recorded: dict[str, Any] | None) -> Any:
    """The training's BitsAndBytesConfig, or None. Raises ValueError if it cannot be repeated."""
    if recorded is None:
        return None
    if (method := recorded.get("quant_method")) != "bitsandbytes":
        raise ValueError(
            f"the adapter was trained on weights quantized with {method}, which the merge cannot "
            "reproduce; export the adapter without --merge"
        )
    if importlib.util.find_spec("bitsandbytes") is None:
        raise ValueError("the adapter was trained on quantized weights; install bitsandbytes")
    return transformers.BitsAndBytesConfig.from_dict(recorded)  # type: ignore[no-untyped-call]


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
    found = base_model.compute_digest(Path(name))
    if found != manifest.base_model and _hash_fetched_files(Path(name)) != manifest.base_model:
        raise ValueError(f"{name} has the digest {found}, not {manifest.base_model} as in training")


def _hash_fetched_files(folder: Path) -> str | None:
    """The digest that `folder` has as a copy of `model.base.hub`, if it has other files too."""
    if not hub_download.has_other_files(folder):
        return None
    with tempfile.TemporaryDirectory(prefix="fedtrain-base-") as links:
        hub_download.link_files(folder.absolute(), Path(links))
        return base_model.compute_digest(Path(links))


def _compare_frozen(adapted: Any, folder: Path) -> None:
    """Raise ValueError unless the frozen tensors are those that the adapter was trained on.

    The files' digest cannot show that, because a script may change the model after loading it.
    """
    expected = base_fingerprint.read_from_schema(read_text(folder / SCHEMA_FILE)) or {}
    found = take_fingerprint(find_base_parameters(adapted, ()), SingleRank())
    for name in sorted(found.keys() & expected.keys()):
        if not found[name].matches(expected[name]):
            raise ValueError(
                f"{name!r} of the base model differs from the tensor that the adapter was trained "
                "on; name the right model with --base, or if the script changed it, export without "
                "--merge and load the adapter on the model as the script builds it"
            )


def _merge_layers(adapted: Any) -> Any:
    """Merge the adapter. Raises ValueError if that changes what a text model computes."""
    before = _probe(adapted.get_base_model())
    merged = adapted.merge_and_unload(safe_merge=True)
    after = _probe(merged)
    if not torch.dist(before, after) <= _TOLERANCE * before.norm():
        raise ValueError(
            "merging changes the model's outputs, as it does if an adapter is on only one of two "
            "tied layers; export the adapter without --merge"
        )
    inputs, outputs = merged.get_input_embeddings(), merged.get_output_embeddings()
    if outputs is not None and inputs.weight is not outputs.weight:
        # The adapter has replaced one of them, and loading must not tie them again.
        for config in (merged.config, merged.config.get_text_config()):
            config.tie_word_embeddings = torch.equal(inputs.weight, outputs.weight)
    return merged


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
    try:
        print(merge(options.folder, options.out, options.dtype, options.base))
    except (ValueError, OSError) as error:
        print(f"cannot merge {options.folder}: {error}", file=sys.stderr)
        return 1
    return os.EX_OK


if __name__ == "__main__":
    sys.exit(main())
