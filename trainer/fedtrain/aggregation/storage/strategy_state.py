"""Reads the state that a strategy keeps between rounds, such as server momentum.

The state is stored next to the global model as fp32 tensors named "<slot>/<parameter>", for example
"momentum/weight". A model with state has the digest "blake3:<model>+blake3:<state>", or the same
with sha256. Participants read and check only the model, except under SCAFFOLD. With
`compression.download`, what the patches have left out so far is one more slot, "remainder".
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from fedtrain.common import file_status
from fedtrain.contract import SERVER_FILE
from fedtrain.errors import TryAgain
from fedtrain.files.layout import Array, TensorFileError, TensorType
from fedtrain.files.modelfiles import INDEX_SUFFIX, ModelFiles, open_model
from fedtrain.files.schema import TensorSpec


def tensor_name(slot: str, parameter: str) -> str:
    return f"{slot}/{parameter}"


def describe_state(slots: Mapping[str, float], specs: Sequence[TensorSpec]) -> list[TensorType]:
    """List the tensors of the strategy's state for the model tensors `specs`."""
    return [
        (tensor_name(slot, spec.name), "F32", spec.shape)
        for slot in sorted(slots)
        for spec in specs
        if spec.kind == "parameter"
    ]


class StrategyState:
    """The strategy's state at the start of a round.

    `slots` maps each part of the state, such as "momentum", to its initial value, which applies as
    long as there is no `digest`. Raises TryAgain (BaseUnreadable) if the files cannot be read.
    """

    def __init__(self, folder: Path, slots: Mapping[str, float], digest: str | None) -> None:
        self.slots = slots
        self._folder = folder
        self._files: ModelFiles | None = None
        self.digest = digest

    def open(
        self,
        specs: Sequence[TensorSpec],
        opened: ExitStack,
        check_slots: Callable[[set[str]], None] | None = None,
    ) -> None:
        """Open the files, if any, and check that they fit the strategy and the model's tensors.

        `check_slots` first gets the names of the saved slots, unless the files are damaged.
        """
        if not self.slots and check_slots is None:
            self.digest = None
        if self.digest is None:
            return
        index = self._folder / (SERVER_FILE + INDEX_SUFFIX)
        try:
            path = index if file_status.exists(index) else self._folder / SERVER_FILE
            self._files = opened.enter_context(open_model(path))
        except (TensorFileError, OSError) as error:
            raise TryAgain("BaseUnreadable", f"{self._folder.name}: {error}") from error
        found = {(info.name, info.dtype, info.shape) for info in self._files.tensors.values()}
        saved = {name.partition("/")[0] for name in self._files.tensors}
        is_whole = found == set(describe_state(dict.fromkeys(saved, 0.0), specs))
        if check_slots is not None and saved and is_whole:
            check_slots(saved)
        if different := found ^ set(describe_state(self.slots, specs)):
            problem = f"tensor {min(different)[0][:80]!a} does not fit the strategy"
            raise TryAgain("BaseUnreadable", f"{self._folder.name}/{SERVER_FILE}: {problem}")

    def read(self, slot: str, spec: TensorSpec, start: int, out: Array) -> None:
        """Fill `out` with the state `slot` of the parameter `spec`, from element `start` on."""
        if self._files is None:
            out.fill(self.slots[slot])
            return
        try:
            self._files.read_into(tensor_name(slot, spec.name), start, out)
        except TensorFileError as error:
            raise TryAgain("BaseUnreadable", f"{self._folder.name}: {error}") from error

    def evict(self, slot: str, spec: TensorSpec, start: int, stop: int) -> None:
        """Let the page cache drop elements [start, stop) of the state `slot` of a parameter."""
        if self._files is not None:
            self._files.evict(tensor_name(slot, spec.name), start, stop)
