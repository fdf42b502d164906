"""Reads the state that a strategy keeps between rounds, such as momentum.

The state lies beside the global model, as fp32 tensors "<slot>/<parameter>", for example
"momentum/weight".

The digest of a global model with a strategy's state is "blake3:<model>+blake3:<state>", or with
sha256 in both places. Participants read and check only the model; with SCAFFOLD, participants also
read the strategy's state.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from fedtrain.contract import SERVER_FILE
from fedtrain.errors import TryAgain
from fedtrain.files.layout import Array, TensorFileError
from fedtrain.files.modelfiles import INDEX_SUFFIX, ModelFiles, open_model
from fedtrain.files.schema import TensorSpec


def tensor_name(slot: str, parameter: str) -> str:
    return f"{slot}/{parameter}"


def describe_state(
    slots: Mapping[str, float], specs: Sequence[TensorSpec]
) -> tuple[tuple[str, str, tuple[int, ...]], ...]:
    """(name, dtype, shape) of each tensor in the strategy's state; specs: the model's tensors."""
    return tuple(
        (tensor_name(slot, spec.name), "F32", spec.shape)
        for slot in sorted(slots)
        for spec in specs
        if spec.kind == "parameter"
    )


class StrategyState:
    """The strategy's state, read from the files beside the global model.

    slots: name of each part of the state, such as "momentum" → its first value. If `digest` is
    None, there are no files yet, and the state consists of first values.

    As a context manager, `StrategyState` raises TryAgain (BaseUnreadable) if the files cannot be
    read.
    """

    def __init__(self, folder: Path, slots: Mapping[str, float], digest: str | None) -> None:
        self._slots = slots
        self._folder = folder
        self._files: ModelFiles | None = None
        self.digest = digest if slots else None

    def __enter__(self) -> Self:
        if self.digest is not None:
            whole = self._folder / SERVER_FILE
            index = whole.with_name(SERVER_FILE + INDEX_SUFFIX)
            try:
                self._files = open_model(index if index.exists() else whole)
            except (TensorFileError, OSError) as error:
                raise TryAgain("BaseUnreadable", f"{self._folder.name}: {error}") from error
        return self

    def __exit__(
        self, kind: type[BaseException] | None, _: BaseException | None, __: TracebackType | None
    ) -> None:
        if self._files is not None:
            self._files.close()

    def check(self, specs: Sequence[TensorSpec]) -> None:
        """Raise TryAgain (BaseUnreadable) if the files do not hold the state of this strategy."""
        if self._files is None:
            return
        found = {(info.name, info.dtype, info.shape) for info in self._files.tensors.values()}
        wanted = set(describe_state(self._slots, specs))
        if found != wanted:
            odd = min(name for name, _, _ in found ^ wanted)
            message = (
                f"{self._folder.name}/{SERVER_FILE}: tensor {odd[:80]!a} does not fit the strategy"
            )
            raise TryAgain("BaseUnreadable", message)

    def read(self, slot: str, spec: TensorSpec, start: int, out: Array) -> None:
        """Fill `out` with the state `slot` of the parameter `spec`, from element `start` on."""
        if self._files is None:
            out.fill(self._slots[slot])
            return
        try:
            self._files.read_into(tensor_name(slot, spec.name), start, out)
        except TensorFileError as error:
            raise TryAgain("BaseUnreadable", f"{self._folder.name}: {error}") from error
