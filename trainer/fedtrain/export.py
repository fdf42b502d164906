"""`python -m fedtrain.export DIR OUT`: write a global model in the format of Transformers and PEFT.

DIR is the folder of a global model, global/<round>/<n>. The export writes the model's text files,
and one safetensors file with all tensors, to the folder OUT. The safetensors file has the name that
`from_pretrained` looks for: adapter_model.safetensors if the model has an adapter_config.json, else
model.safetensors. A model of sentence-transformers gets a subfolder for each further module. The
trainings that went into the model are listed in fedtrain-history.json.
"""

import argparse
import json
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from fedtrain.cards import earlier_export
from fedtrain.compat import strip_fabric
from fedtrain.contract import ADAPTER_FILE as ADAPTER_FILE
from fedtrain.contract import HEAD_CONFIG_FILE, MANIFEST_FILE, MODEL_FILE, SCHEMA_FILE, split_digest
from fedtrain.files import (
    adapter_config,
    adapter_file,
    companion_files,
    frozen_head,
    model_config,
    model_history,
    older_readers,
    prediction_layers,
    sbert_layout,
)
from fedtrain.files.codecs import BFloat16
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import FLOATING, numpy_dtype, plan
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import ModelFiles, digest_model, open_model
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import PIECE_BYTES, TensorWriter, read_text
from fedtrain.verify import check_digest

DTYPES = ("fp32", "bf16")


def export(
    folder: Path,
    out: Path,
    dtype: str = "fp32",
    base: str | None = None,
    *,
    head_only: bool = False,
) -> Path:
    """Write the global model in `folder` to `out`, and return the path of its safetensors file.

    Args:
        folder: The folder of a global model.
        out: A folder without a model, which is created if it does not exist.
        dtype: "fp32" or "bf16".
        base: The base model for an adapter's config: NAME[@REVISION] on the Hub, or a folder.
            A whole model takes only a folder, for the files that a global model cannot hold.
            A head on a frozen base model takes either, and is exported together with it.
        head_only: Whether to export such a head without its base model.

    Raises:
        ValueError: `folder` holds no global model, or one with another digest than its manifest's,
            or `base` is a name, but the model is not an adapter, or `out` has another export.
        OSError: A file cannot be read or written.
    """
    manifest = Manifest.from_json(read_text(folder / MANIFEST_FILE))
    texts = model_config.read(folder, manifest.files)
    is_adapter, narrow = CONFIG_FILE in texts, dtype == "bf16"
    earlier_export.check_folder(out, manifest.digest, is_adapter=is_adapter)
    needs_base = HEAD_CONFIG_FILE in texts and not head_only
    if needs_base and narrow:
        raise ValueError("a frozen base model is exported as it is; remove --dtype")
    if base is not None and not (is_adapter or needs_base) and not os.path.isdir(base):
        raise ValueError(f"--base must be a folder, because this model has no {CONFIG_FILE}")
    if base is not None and is_adapter:
        texts[CONFIG_FILE] = adapter_config.set_base(
            texts[CONFIG_FILE], *adapter_config.parse_base(base)
        )
    with open_model(folder) as model:
        wanted, _ = split_digest(manifest.digest)
        check_digest(digest_model(model, algorithm_of(wanted)), wanted)
        if needs_base:
            frozen_head.export(model, texts, out, base, manifest.base_model)
            model_history.write_history(out, model_history.read_own_history(folder)[1], None)
            return out
        names = {strip_fabric(name): name for name in model.tensors}
        if is_adapter:
            files = {ADAPTER_FILE: names | _read_aliases(folder)}
        elif sbert_layout.has_subfolders(texts):
            files, texts = sbert_layout.unpack(texts, names)
            for file, sources in files.items():
                files[file] = {name: names[source] for name, source in sources.items()}
        elif older_readers.needs_own_head(model_config.parse_object(texts.get("config.json", ""))):
            files = {MODEL_FILE: names | _repeat_tied_head(folder)}
        else:
            files = {MODEL_FILE: names}
        for file, sources in files.items():
            _write_tensors(model, sources, out / file, narrow)
    for name, text in older_readers.rewrite_texts(texts).items():
        path = out / name
        if path.name == "config.json":
            text = _set_dtype(text, "bfloat16" if narrow else "float32")
            text = prediction_layers.drop_absent(text, names)
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, encoding="utf-8")
    if base is not None and not is_adapter:
        companion_files.copy_companions(Path(base), out)
    first = min(files, key=len)
    is_unchanged = not narrow and files[first] == {name: name for name in model.tensors}
    _, history = model_history.read_own_history(folder)
    model_history.write_history(out / first, history, wanted if is_unchanged else None)
    return out / first


def _read_aliases(folder: Path) -> dict[str, str]:
    return adapter_file.map_aliases(Schema.from_json(read_text(folder / SCHEMA_FILE)))


def _repeat_tied_head(folder: Path) -> dict[str, str]:
    """The aliases of a T5 whose output layer is tied, although its exported config denies that."""
    aliases = _read_aliases(folder)
    return aliases if "lm_head.weight" in {*aliases, *map(strip_fabric, aliases.values())} else {}


def _write_tensors(model: ModelFiles, sources: Mapping[str, str], path: Path, narrow: bool) -> None:
    """Write a safetensors file. `sources` maps each name in the file to its name in `model`."""
    infos = {name: model.tensors[source] for name, source in sorted(sources.items())}
    layout = plan(
        (name, "BF16" if narrow and info.dtype in FLOATING else info.dtype, info.shape)
        for name, info in infos.items()
    )
    path.parent.mkdir(parents=True, exist_ok=True)
    with TensorWriter(path, layout, {"format": "pt"}, mode=0o666, algorithm=None) as writer:
        for name, info in infos.items():
            step = PIECE_BYTES // numpy_dtype(info.dtype).itemsize
            for start in range(0, info.count, step):
                piece: Any = model.read(info.name, start, min(start + step, info.count))
                if narrow and info.dtype in FLOATING:
                    (piece,) = BFloat16().encode(piece.astype(np.float32, copy=False))
                writer.write(name, start, piece)


def _set_dtype(text: str, dtype: str) -> str:
    """Set the dtype in config.json, which Transformers uses, to the exported tensors' dtype."""
    config = model_config.parse_object(text)
    changed = {name: dtype for name in ("dtype", "torch_dtype") if name in config}
    return json.dumps({**config, **changed}, indent=2, sort_keys=True) + "\n" if changed else text


def parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="fedtrain export")
    parser.add_argument("folder", metavar="DIR", type=Path)
    parser.add_argument("out", metavar="OUT", type=Path)
    parser.add_argument("--dtype", choices=DTYPES, default=DTYPES[0])
    parser.add_argument("--base")
    parser.add_argument("--head-only", action="store_true")
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run `fedtrain export` and return its exit code; an error is printed in one line."""
    options = parse_arguments(arguments)
    try:
        path = export(
            options.folder, options.out, options.dtype, options.base, head_only=options.head_only
        )
    except FileExistsError as error:
        print(f"{error.filename} already exists; remove it or choose another OUT", file=sys.stderr)
        return 1
    except (ValueError, OSError) as error:
        print(f"cannot export {options.folder}: {error}", file=sys.stderr)
        return 1
    print(path)
    config = options.out / CONFIG_FILE
    if path.name == ADAPTER_FILE and adapter_config.get_base(config.read_text("utf-8")) is None:
        note = "the adapter names no base model; for AutoPeftModel, export it with --base NAME"
        print(note, file=sys.stderr)
    return os.EX_OK


if __name__ == "__main__":
    sys.exit(main())
