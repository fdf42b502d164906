"""Scripts whose results show which steps made them, and gates that hold a task at any stage.

Each step gets a line in a journal, with the data that its process has read. The step of line n
adds 1 to every weight whose index is n modulo `MARKS`, and an evaluation reports its line.
"""

import contextlib
import fcntl
import json
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from fedtrain.files.tensorfile import TensorFile
from tests.support.sites.http_proxy import Request

STEPS, MARKS = 8, 512
SIZE = 160 * MARKS
"""Enough weights for an upload in two chunks."""

_START = f"""
import fcntl, json, os, select, signal
from pathlib import Path

import fedtrain
from blake3 import blake3
from fedtrain import contract

STEPS, MARKS, SIZE = {STEPS}, {MARKS}, {SIZE}
notes = Path(os.environ["NOTES"])
alive = (notes / "alive").open()
fcntl.flock(alive, fcntl.LOCK_SH)
content = (fedtrain.data_dir() / "records.csv").read_bytes()
data, period = content.decode().splitlines()[0], int((notes / "period").read_text())
digest = "blake3:" + blake3(content).hexdigest(16)
read = contract.DataFile(name="records.csv", size=len(content), digest=digest)
signals, writer = os.pipe()
os.set_blocking(writer, False)
signal.set_wakeup_fd(writer)


def take_step():
    for name in (contract.TRAINED_FILES_NOTE, contract.TESTED_FILES_NOTE):  # as a recipe does
        note = Path(os.environ[contract.LEDGER_ENV], name)
        note.write_text(contract.TrainedFiles.from_files([read]).to_json())
    with (notes / "journal").open("a+") as journal:
        fcntl.flock(journal, fcntl.LOCK_EX)
        journal.seek(0)
        number = len(journal.readlines())
        print(json.dumps([data, period]), file=journal)
    while any(number >= int(gate.name) for gate in (notes / "gates").iterdir()):
        if select.select([signals], [], [], 0.05)[0]:
            break  # as a real step would end, so that fedtrain can save it
    return number
"""
PLAIN = f"""{_START}
import numpy as np

model = dict(w=np.zeros(SIZE, np.float32))
for rnd in fedtrain.rounds(model, evaluate=lambda _: dict(step=take_step(), samples=10)):
    for done in range(rnd.resume(every=2).get("done", 0), STEPS):
        model["w"][take_step() :: MARKS] += 1
        rnd.step(done=done + 1)
    rnd.submit(samples=10)
"""
PRIVATE = f"""{_START}
import torch


class Marker(torch.optim.SGD):
    @torch.no_grad()
    def step(self):
        model.w[take_step() :: MARKS] += 1  # the noisy gradient would hide the marks


def loss(model, record):
    return (model.w[0] * record).sum()


model, records = torch.nn.Module(), torch.ones(300, 1)
model.w = torch.nn.Parameter(torch.zeros(SIZE))
for rnd in fedtrain.rounds(model):
    marker = Marker(model.parameters())
    rnd.train_privately(model, marker, records, loss=loss, patients=None, batch=20, steps=STEPS)
    rnd.submit(samples=len(records))
"""


@dataclass(frozen=True)
class Origin:
    """The data of a step, and how many withdrawals and changes came before its process read it."""

    data: str
    period: int


class Journal:
    """The folder `$NOTES` of one site's scripts."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.period = folder, 0
        (folder / "gates").mkdir(parents=True)
        (folder / "journal").touch()
        (folder / "alive").touch()
        (folder / "period").write_text("0")

    def make_data(self, name: str) -> Path:
        folder = self.folder / name
        if not folder.exists():
            folder.mkdir()
            (folder / "records.csv").write_text(f"{name}\n")
        return folder

    def begin_period(self) -> None:
        self.period += 1
        (self.folder / "next").write_text(str(self.period))
        (self.folder / "next").replace(self.folder / "period")

    def read(self) -> list[Origin]:
        *lines, _unfinished = (self.folder / "journal").read_text().split("\n")
        return [Origin(*json.loads(line)) for line in lines]

    def count(self) -> int:
        return len(self.read())

    @contextlib.contextmanager
    def hold(self, *, after: int) -> Iterator[None]:
        """Let so many more steps end. Later ones last until a signal, or the end of the block."""
        gate = self.folder / "gates" / str(self.count() + after)
        gate.touch()
        try:
            yield
        finally:
            gate.unlink()

    def has_processes(self) -> bool:
        with (self.folder / "alive").open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False


class UploadGate:
    """Holds requests in an `http_proxy`. `arrivals` has the journal's length at each of them."""

    def __init__(self, journal: Journal) -> None:
        self.arrivals: list[int] = []
        self._journal, self._changed = journal, threading.Condition()
        self._is_held: Callable[[Request], bool] | None = None
        self._drops = 0

    def __call__(self, request: Request) -> int | None:
        with self._changed:
            drops, is_held = self._drops, self._is_held
            if is_held is None or not is_held(request):
                return None
            self.arrivals.append(self._journal.count())
            self._changed.wait_for(lambda: self._is_held is None or self._drops > drops, 600)
            return None if self._is_held is None and self._drops == drops else 503

    @contextlib.contextmanager
    def hold(self, is_held: Callable[[Request], bool]) -> Iterator[None]:
        self._is_held = is_held
        try:
            yield
        finally:
            with self._changed:
                self._is_held = None
                self._changed.notify_all()

    def drop(self) -> None:
        """Lose the held requests, because their agent has ended."""
        with self._changed:
            self._drops += 1
            self.arrivals.clear()
            self._changed.notify_all()


def is_output(request: Request) -> bool:
    return "/output" in request.path


def is_first_chunk(request: Request) -> bool:
    return "/update.safetensors" in request.path and request.body[8:10] == b'{"'


def is_later_chunk(request: Request) -> bool:
    return "/update.safetensors" in request.path and not is_first_chunk(request)


def read_weights(path: Path, name: str = "w") -> np.ndarray:
    with TensorFile.open(path) as file:
        return np.array(file.read(name))


def find_steps(change: np.ndarray) -> list[int]:
    """The lines of the journal whose steps have made this change of the weights."""
    rows = np.rint(change).astype(int).reshape(-1, MARKS)
    assert (rows == rows[0]).all(), "the chunks of this update come from different updates"
    return np.repeat(np.arange(MARKS), rows[0]).tolist()
