"""Lays out a model of sentence-transformers, which keeps each of its modules in a subfolder.

A global model has no subfolders, so the text `1_Pooling/config.json` is published as
`1.config.json`, and `subfolders.json` says which texts and tensors belong where:

    [{"path": "", "texts": "0.", "tensors": "0.model."},
     {"path": "1_Pooling", "texts": "1.", "tensors": "1."}]

`texts` and `tensors` are prefixes, which the export removes. Since the global model has no
config.json, `from_pretrained` fails on it instead of returning random weights.
"""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from posixpath import join

from fedtrain.contract import MODEL_FILE
from fedtrain.files import model_config

FILE = "subfolders.json"
_PATH = re.compile(r"\w{0,100}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Subfolder:
    """A module's folder in the export, and the prefixes of its texts and tensors."""

    path: str
    texts: str
    tensors: str


def has_subfolders(texts: Mapping[str, str]) -> bool:
    return FILE in texts


def pack(folders: Mapping[Subfolder, Mapping[str, str]]) -> dict[str, str]:
    """The texts of all subfolders under flat names, and subfolders.json."""
    flat = {one.texts + name: text for one in folders for name, text in folders[one].items()}
    return {**flat, FILE: json.dumps([asdict(one) for one in folders], indent=2) + "\n"}


def unpack(
    texts: Mapping[str, str], tensors: Iterable[str]
) -> tuple[dict[str, dict[str, str]], dict[str, str]]:
    """Return the export's safetensors files and its texts, both by their relative paths.

    Each safetensors file maps its tensors' names to their names in the global model. Raises
    ValueError if subfolders.json is invalid, or has no place for a tensor.
    """
    folders = _parse(texts[FILE])
    files: dict[str, dict[str, str]] = {}
    for name in tensors:
        owner = next((one for one in folders if name.startswith(one.tensors)), None)
        if owner is None:
            raise ValueError(f"{FILE} has no folder for the tensor {name[:80]!a}")
        files.setdefault(join(owner.path, MODEL_FILE), {})[name.removeprefix(owner.tensors)] = name
    placed = {}
    for name in texts.keys() - {FILE}:
        owner = next((one for one in folders if name.startswith(one.texts)), None)
        plain = name if owner is None else name.removeprefix(owner.texts)
        model_config.check({plain: ""})
        placed[plain if owner is None else join(owner.path, plain)] = texts[name]
    return files, placed


def _parse(text: str) -> list[Subfolder]:
    try:
        folders = [Subfolder(**{k: str(v) for k, v in one.items()}) for one in json.loads(text)]
    except (ValueError, TypeError, AttributeError) as error:
        raise ValueError(f"{FILE} is not a list of subfolders: {error}") from error
    paths = [one.path for one in folders]
    if len(set(paths)) < len(paths) or not all(map(_PATH.fullmatch, paths)):
        raise ValueError(f"{FILE}: each path must be a different name of letters, digits and '_'")
    return folders
