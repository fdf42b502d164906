"""Joins a head that was trained on a frozen encoder with that encoder, for sentence-transformers.

The global model has only the head's tensors `center`, `linear.weight` and `linear.bias`. The export
has the base model's files, followed by modules that pool, normalize, center, normalize again and
classify, so that `encode` returns the logits. labels.json names them.
"""

import json
import os
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from fedtrain.common import file_status
from fedtrain.contract import (
    BASE_NAME_ENV,
    BASE_REVISION_ENV,
    HEAD_CONFIG_FILE,
    MODEL_FILE,
    base_digest,
)
from fedtrain.files import base_model, hub_download
from fedtrain.files.adapter_config import BASE_CONFIG_FILE, parse_base
from fedtrain.files.layout import Array, plan
from fedtrain.files.model_config import parse_object
from fedtrain.files.modelfiles import ModelFiles
from fedtrain.files.tensorfile import TensorWriter

SCALE = 10.0
"""The length of a centered feature, at which a few steps of Adam make confident predictions."""

_MODULES = ("Transformer", "Pooling", "Normalize", "Dense", "Normalize", "Dense")
_MULTI_LABEL = "multi_label_classification"
_OWN_MODULES = re.compile(r"[0-9]_|config_sentence_transformers\.json")
"""A base model's own layers, prompts and truncation of embeddings, which the training ignores."""


def describe(base_config: Mapping[str, Any], max_length: int, pad_token: str) -> dict[str, str]:
    """The texts of the global model. `base_config` has the head's `id2label` and `problem_type`."""
    head = {
        "base_model_name_or_path": os.environ.get(BASE_NAME_ENV) or None,
        "revision": os.environ.get(BASE_REVISION_ENV) or None,
        "max_length": max_length,
        "pad_token": pad_token,
    }
    return {HEAD_CONFIG_FILE: _dump(head), BASE_CONFIG_FILE: _dump(base_config)}


def export(
    head: ModelFiles, texts: Mapping[str, str], out: Path, base: str | None, digest: str | None
) -> None:
    """Write the whole model to `out`.

    Args:
        base: A folder, or NAME[@REVISION] on the Hub; None for the name that the training used.
        digest: That of the training's base model.

    Raises:
        ValueError: The head is damaged, or the base model is missing or another one.
        OSError: A file cannot be read or written.
    """
    settings, config = (
        parse_object(texts.get(n, "")) for n in (HEAD_CONFIG_FILE, BASE_CONFIG_FILE)
    )
    try:
        center, weight, bias = (
            head.read(name).reshape(head.tensors[name].shape).astype(np.float32)
            for name in ("center", "linear.weight", "linear.bias")
        )
        labels = [config["id2label"][str(at)] for at in range(len(weight))]
        length, pad_token = int(settings["max_length"]), str(settings["pad_token"])
    except (KeyError, TypeError) as error:
        raise ValueError(f"the head lacks {error}") from error
    if (taken := next(out.glob("*.safetensors"), None)) is not None:
        raise ValueError(f"{taken} exists already; remove it, or use another OUT")
    source = find_base(settings, base, digest)
    for name in list_base_files(source, digest):
        if not _OWN_MODULES.match(name):
            (out / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source / name, out / name)
    # The card reads this. A config with a single output refuses the value for one label.
    problem_type = _MULTI_LABEL if config.get("problem_type") == _MULTI_LABEL else None
    # Any hardware can compute in float32, whatever dtype the weights are stored in.
    dtypes = dict.fromkeys(("dtype", "torch_dtype"), "float32")
    _update(out / "config.json", dtypes | {"problem_type": problem_type})
    tokenizer = {"padding_side": "right", "truncation_side": "right", "pad_token": pad_token}
    _update(out / "tokenizer_config.json", tokenizer | {"model_max_length": length})
    _write(out / "sentence_bert_config.json", {"max_seq_length": length, "do_lower_case": False})
    _write(out / "labels.json", labels)
    pooling = {"word_embedding_dimension": len(center), "pooling_mode_mean_tokens": True}
    _write(out / "1_Pooling/config.json", pooling)
    _write_dense(out / "3_Dense", np.eye(len(center), dtype=np.float32), -center)
    _write_dense(out / "5_Dense", SCALE * weight, bias)
    modules = [
        {
            "idx": at,
            "name": str(at),
            "path": f"{at}_{kind}" if at else "",
            "type": f"sentence_transformers.models.{kind}",
        }
        for at, kind in enumerate(_MODULES)
    ]
    _write(out / "modules.json", modules)


def is_export(folder: Path) -> bool:
    """Whether `export` has written the folder."""
    return file_status.exists(folder / "labels.json") and file_status.is_dir(folder / "5_Dense")


def find_base(settings: Mapping[str, Any], base: str | None, digest: str | None) -> Path:
    """The folder of `base`, or else of the model on the Hub that a head or an adapter names."""
    # The coordinator wrote the recorded name, so it is never taken for a folder of this machine.
    name, revision = settings.get("base_model_name_or_path"), settings.get("revision")
    if base is not None:
        if os.path.isdir(base):
            return Path(base)
        name, revision = parse_base(base)
    if not isinstance(name, str):
        raise ValueError("the model names no base model; add --base FOLDER or --base NAME")
    try:
        return hub_download.fetch(name, revision, digest, early=False)[0]
    except (hub_download.FetchError, ImportError) as error:
        raise ValueError(f"cannot download {name} ({error}); add --base FOLDER") from error


def list_base_files(folder: Path, wanted: str | None) -> list[str]:
    """The files of the base model. Raises ValueError if it is not the training's."""
    names = hub_download.choose_files(folder, wanted)
    if wanted is None:  # as for a head that was imported
        print(f"{folder} was not compared with the base model of the training", file=sys.stderr)
        return names
    found = base_digest(base_model.hash_files(folder, names))
    if wanted != found and wanted != base_model.compute_digest(folder):
        raise ValueError(f"{folder} has the digest {found}, not {wanted} as in training")
    return names


def _write_dense(folder: Path, weight: Array, bias: Array) -> None:
    config = {"in_features": weight.shape[1], "out_features": len(weight), "bias": True}
    identity = "torch.nn.modules.linear.Identity"
    _write(folder / "config.json", config | {"activation_function": identity})
    tensors = {"linear.bias": bias, "linear.weight": weight}
    layout = plan((name, "F32", values.shape) for name, values in tensors.items())
    metadata = {"format": "pt"}
    with TensorWriter(folder / MODEL_FILE, layout, metadata, mode=0o666, algorithm=None) as writer:
        for name, values in tensors.items():
            writer.write(name, 0, values.ravel())


def _update(path: Path, changes: dict[str, Any]) -> None:
    _write(
        path, (parse_object(path.read_text("utf-8")) if file_status.exists(path) else {}) | changes
    )


def _write(path: Path, document: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(_dump(document), encoding="utf-8")


def _dump(document: object) -> str:
    return json.dumps(document, indent=2) + "\n"
