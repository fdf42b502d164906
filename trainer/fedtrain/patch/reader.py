"""Opens patches, which are untrusted: they must hold exactly the tensors that the model implies."""

from contextlib import ExitStack
from pathlib import Path

from fedtrain.contract import PATCH_DESCRIPTOR, PATCH_DESCRIPTOR_LIMIT, Patch
from fedtrain.files.layout import Array, encode_header, plan
from fedtrain.files.patches import add_step, create_patch_codec, describe_patch
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.files.tensorfile import TensorFile, read_text
from fedtrain.patch.errors import BadPatch, blame

HEADER_SLACK = 4096
"""Bytes by which a header may exceed the one that lists all of the patch's tensors."""


def read_descriptor(folder: Path) -> Patch:
    """Read patch.json. Raises BadPatch."""
    with blame(BadPatch, folder):
        return Patch.from_json(read_text(folder / PATCH_DESCRIPTOR, PATCH_DESCRIPTOR_LIMIT))


class PatchReader:
    """A patch whose files stay open until `opened` is closed. Every method raises BadPatch."""

    def __init__(self, folder: Path, patch: Patch, schema: Schema, opened: ExitStack) -> None:
        self._folder = folder
        self._files: dict[str, TensorFile] = {}
        with blame(BadPatch, folder):
            self._codec = create_patch_codec(patch.codec)
            layout = plan(describe_patch(schema.tensors, self._codec))
            limit = len(encode_header(layout, None)) + HEADER_SLACK
            missing = {(info.name, info.dtype, info.shape) for info in layout}
            for name, size in patch.files.items():
                file = opened.enter_context(TensorFile.open(folder / name, header_limit=limit))
                if file.size != size:
                    raise ValueError(f"{name} has {file.size} bytes, not {size}")
                found = {(info.name, info.dtype, info.shape) for info in file.tensors.values()}
                if extra := found - missing:
                    raise ValueError(f"tensor {min(extra)[0][:80]!a} does not fit the model")
                missing -= found
                self._files |= dict.fromkeys(file.tensors, file)
            if missing:
                raise ValueError(f"tensor {min(missing)[0][:80]!a} is missing")

    def read_into(self, spec: TensorSpec, start: int, out: Array) -> None:
        """Fill `out` with the new values of a buffer or an integer tensor, from `start` on."""
        with blame(BadPatch, self._folder):
            self._files[spec.name].read_into(spec.name, start, out)

    def add_step(self, spec: TensorSpec, start: int, values: Array) -> None:
        """Add the step of a parameter to `values`, which begin at element `start`."""
        with blame(BadPatch, f"{self._folder}: tensor {spec.name[:80]!a}"):
            parts = []
            for number, part in enumerate(self._codec.parts(spec.shape)):
                first, last = self._codec.part_range(number, start, start + values.size)
                name = spec.name + part.suffix
                parts.append(self._files[name].read(name, first, last))
            add_step(values, self._codec, tuple(parts), out=values)
