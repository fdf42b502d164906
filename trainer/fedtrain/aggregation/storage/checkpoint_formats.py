"""Finds the model among a checkpoint's files, and explains why a file cannot be imported."""

from pathlib import Path

from fedtrain.common import file_status
from fedtrain.contract import MODEL_FILE, MODEL_INDEX_FILE
from fedtrain.files import git_lfs
from fedtrain.files.base_model import UNREADABLE
from fedtrain.files.layout import TensorFileError

_SUFFIXES = (".bin", ".pt", ".pth", ".ckpt", ".gguf", ".h5", ".keras", ".msgpack", ".npz", ".onnx")
"""File name extensions of models that are not safetensors files."""

_SAVED_BY_TORCH = (
    "was written by torch.save; save its state_dict with safetensors.torch.save_file instead"
)
_FORMATS = (
    (b"GGUF", "is a GGUF file with quantized weights; use the model's safetensors files"),
    (b"\x89HDF", "is an HDF5 file (Keras); save the weights as safetensors"),
    (b"PK\x03\x04", _SAVED_BY_TORCH),
    (b"\x80\x02", _SAVED_BY_TORCH),  # old versions of torch saved pickles, which begin like this
)
"""First bytes of a file that cannot be imported → the explanation for the user."""


def find_model(path: Path) -> Path:
    """Return a folder's only safetensors file if it has an unusual name, and otherwise `path`."""
    if not file_status.is_dir(path) or any(
        file_status.exists(path / name) for name in (MODEL_FILE, MODEL_INDEX_FILE)
    ):
        return path
    found = sorted(path.glob("*.safetensors"))
    return found[0] if len(found) == 1 else path


def explain_error(path: Path, error: TensorFileError) -> str:
    """Say why a checkpoint cannot be imported; name its format, if known, and the remedy."""
    if error.reason == "FileForbidden":
        return f"{error}; {UNREADABLE.format(path)}"
    if error.reason == "LfsPointer":
        return str(error)
    if file_status.is_dir(path):
        if file_status.exists(path / MODEL_INDEX_FILE) and not file_status.exists(
            path / MODEL_FILE
        ):
            return str(error)  # It names the shard, whatever other formats the folder has.
        files = [file for file in path.iterdir() if file.suffix in (".safetensors", *_SUFFIXES)]
        whole = path / MODEL_FILE
        if len(files) > 1 and not file_status.exists(whole) and error.reason == "FileMissing":
            names = ", ".join(sorted(file.name for file in files)[:5])
            return f"{error}; name one of its files in spec.model.path: {names}"
        path = whole if file_status.exists(whole) or not files else files[0]
    if file_status.is_file(path) and (what := _detect_format(path)) is not None:
        return f"{path.name} {what}"
    return git_lfs.explain_pointer(path) or str(error)


def _detect_format(file: Path) -> str | None:
    try:
        with open(file, "rb") as opened:
            begin = opened.read(32)
    except OSError:  # without the file's first bytes, `explain_error` returns the original error
        return None
    return next((what for magic, what in _FORMATS if begin.startswith(magic)), None)
