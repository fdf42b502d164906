"""Tokenizes a corpus in pieces, with any number of processes, and keeps each piece that is done.

    <cache>/<entry>/<number>/       the tokens and the tally of a piece
    <cache>/<entry>/<number>.lock   held by the process that is writing that piece
    <cache>/<entry>/end.json        the number of pieces, and the notes on the files
    <cache>/<whole>/                what depends on all entries, such as `joined_people`

An entry covers a large file, or some consecutive small ones. Every worker reads the entry's
records, which takes little time beside tokenizing them, and cuts them into the same pieces. It
tokenizes those that nobody else has begun. So the tokens do not depend on the workers, and any
format works.
"""

import contextlib
import gc
import itertools
import json
import math
import multiprocessing
import os
import pickle
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedtrain.common import atomic, file_status, locks
from fedtrain.common.limits import count_usable_cpus
from fedtrain.contract import DataFacts, Note, find_facts
from fedtrain.errors import FedtrainError, TryAgain
from fedtrain.recipes.data.cache import stage_folder, write_durably
from fedtrain.recipes.data.compression import is_compressed
from fedtrain.recipes.data.file_digests import ReportProgress
from fedtrain.recipes.data.json_files import JsonValue
from fedtrain.recipes.data.record_types import Record, UnusableRecord
from fedtrain.recipes.data.remedies import is_warning
from fedtrain.recipes.data.tally import Tally
from fedtrain.recipes.data.tokenizing import TokenizePass

PIECE_BYTES = 4_000_000
"""The most text in a piece, unless it is a single record. Tokenizing that takes some seconds."""
_RECORD_BYTES = 32
"""What a record counts for besides its text, so that a piece has a limited number of them."""
_COMPRESSION = 3
"""About how much larger a text is than its compressed file."""
_WORKERS_PER_FILE = 8
"""Each worker parses the whole file, so more of them would add work and save hardly any time."""
_REPORT_SECONDS = 1.0
_END_FILE, _TALLY_FILE = "end.json", "tally.pickle"


@dataclass(frozen=True, slots=True)
class Group:
    """The files of one entry, and about how many bytes of text they have.

    Attributes:
        stamps: The size and mtime of each file, from before it was hashed.
    """

    stamps: Mapping[Path, tuple[int, int]]
    names: Sequence[str]
    size: int

    def check_unchanged(self) -> None:
        """Workers open a file at different times, and must not mix pieces of two versions."""
        for path, stamp in self.stamps.items():
            if not file_status.exists(path) or _read_stamp(path) != stamp:
                problem = "a data file has changed while it was being read"
                raise TryAgain("DataChanged", f"{problem}; if that recurs, train on a snapshot")

    @contextlib.contextmanager
    def expect_unchanged(self) -> Iterator[None]:
        """Check after the block, also if it fails, because a half-written line looks damaged."""
        try:
            yield
        except Exception:
            self.check_unchanged()
            raise
        self.check_unchanged()


def _read_stamp(path: Path) -> tuple[int, int]:
    status = path.stat()
    return status.st_size, status.st_mtime_ns


def group_files(folder: Path, names: Sequence[str], *, is_single: bool) -> list[Group]:
    """Small files share an entry, so that thousands of them do not make thousands of pieces."""
    groups: list[Group] = []
    stamps, members, total = dict[Path, tuple[int, int]](), list[str](), 0
    for name in names:
        path = folder / name
        stamp = _read_stamp(path)
        size = stamp[0] * (_COMPRESSION if is_compressed(path) else 1)
        if members and total + size > PIECE_BYTES and not is_single:
            groups.append(Group(stamps, members, total))
            stamps, members, total = {}, [], 0
        stamps[path] = stamp
        members.append(name)
        total += size
    return [*groups, Group(stamps, members, total)]


class Corpus:
    """The `groups` of the files that the field `source` names, each with its folder.

    Args:
        records: Their number, if they have images. Those take most of the time, so the progress
            counts records instead of pieces, and the encoder's threads replace the workers.
    """

    def __init__(
        self,
        tokenizing: TokenizePass,
        source: str,
        groups: Sequence[Group],
        entries: Sequence[Path],
        records: int | None = None,
    ) -> None:
        self.tokenizing, self._source = tokenizing, source
        self.entries = list(zip(entries, groups, strict=True))
        self._limit = math.inf if tokenizing.needs_single_pass else PIECE_BYTES
        self._reported_at = -math.inf
        self._records, self._records_read = records, dict[Path, int]()

    def tokenize(self, report: ReportProgress, workers: int | None = None) -> None:
        """Return once all pieces are done, by this process, its `workers` or other processes.

        By default, the ranks of a node share its cores.
        """
        if self._records:
            workers = 1
        done, total = self.count_pieces()
        ranks = int(os.environ.get("LOCAL_WORLD_SIZE", "1"))
        most = _WORKERS_PER_FILE * len(self.entries) // ranks
        count = max(1, min(workers or count_usable_cpus() // ranks, most, total - done))
        rank, world = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))

        def find_start(worker: int) -> int:
            """Workers begin with different entries, so that few of them read the same file."""
            return len(self.entries) * (rank * count + worker) // (world * count)

        def report_progress() -> None:
            if time.monotonic() - self._reported_at < _REPORT_SECONDS:
                return
            if self._records:  # In percent, because their number may have to stay here.
                report(100 * sum(self._records_read.values()) // self._records, 100)
            elif total > 1:
                report(*self.count_pieces())
            self._reported_at = time.monotonic()

        with _fork_helpers(self._help, [find_start(worker) for worker in range(1, count)]):
            self._work(find_start(0), report_progress, waits=False)
            # This also repeats a piece whose writer has failed, and so raises its error here.
            self._work(0, report_progress, waits=True)

    def list_pieces(self) -> Iterator[tuple[Path, Tally]]:
        for entry, _ in self.entries:
            yield from read_tallies(entry)

    def list_notes(self) -> list[str]:
        ends = (json.loads((entry / _END_FILE).read_bytes()) for entry, _ in self.entries)
        return [note for end in ends for note in _read_notes(end)]

    def count_pieces(self) -> tuple[int, int]:
        done = total = 0
        for entry, group in self.entries:
            finished = sum(name.isdigit() for name in os.listdir(entry))
            known = _list_pieces(entry)
            guess = max(finished + 1, math.ceil(group.size / self._limit))
            done, total = done + finished, total + (guess if known is None else len(known))
        return done, total

    def _help(self, start: int, parent: int) -> None:
        gc.freeze()  # A fork may crash or hang if it frees a GPU's tensor or a process group.

        def stop_if_orphaned() -> None:
            if os.getppid() != parent:
                raise SystemExit(1)

        with contextlib.suppress(FedtrainError, OSError):  # The parent meets the error itself.
            self._work(start, stop_if_orphaned, waits=False)

    def _work(self, start: int, after_piece: Callable[[], None], *, waits: bool) -> None:
        after_piece()
        for entry, group in [*self.entries[start:], *self.entries[:start]]:
            pieces = _list_pieces(entry)
            for piece in pieces or ():
                if waits and not file_status.is_dir(piece):
                    with _lock(piece, waits=True):
                        after_piece()
            if pieces is None or not all(file_status.is_dir(piece) for piece in pieces):
                self._read_entry(entry, group, after_piece, waits=waits)

    def _read_entry(
        self, entry: Path, group: Group, after_piece: Callable[[], None], *, waits: bool
    ) -> None:
        notes: list[str] = []
        records = self.tokenizing.read(group.names, notes)
        if self._records:
            records = self._count_records(entry, records, after_piece)
        if self._limit == math.inf:  # Whoever does not write the only piece need not read it.
            with _lock(entry / "0", waits=True):
                if _list_pieces(entry) is None or not file_status.is_dir(entry / "0"):
                    self._write_piece(entry / "0", group, records)
                    _note_end(entry, 1, notes)
            return
        count = 0
        with group.expect_unchanged():
            for count, part in enumerate(_cut_pieces(records, self._limit), 1):
                piece = entry / str(count - 1)
                if not file_status.is_dir(piece):
                    with _lock(piece, waits=waits) as is_mine:
                        if is_mine and not file_status.is_dir(piece):
                            self._write_piece(piece, group, part)
                after_piece()
        _note_end(entry, count, notes)

    def _count_records(
        self, entry: Path, records: Iterator[tuple[str, Record]], report: Callable[[], None]
    ) -> Iterator[tuple[str, Record]]:
        for count, record in enumerate(records, 1):
            yield record
            self._records_read[entry] = count
            report()

    def _write_piece(
        self, piece: Path, group: Group, records: Iterator[tuple[str, Record]]
    ) -> None:
        with stage_folder(piece) as partial, group.expect_unchanged():
            tally = self.tokenizing.write(partial, self._source, group.names, records)
            with write_durably(partial / _TALLY_FILE) as file:
                pickle.dump(tally, file)


def read_tallies(entry: Path) -> Iterator[tuple[Path, Tally]]:
    """The pieces of an entry that is done, each with its tally."""
    for piece in _list_pieces(entry) or ():
        # Only this participant's own tasks write to its scratch volume.
        yield piece, pickle.loads((piece / _TALLY_FILE).read_bytes())  # noqa: S301


def _list_pieces(entry: Path) -> list[Path] | None:
    """The folders that an entry's pieces have once they are done, if anybody has counted them."""
    try:
        count = json.loads((entry / _END_FILE).read_bytes())["pieces"]
    except FileNotFoundError, ValueError:  # A power failure may have left it empty.
        return None
    return [entry / str(number) for number in range(count)]


def _note_end(entry: Path, count: int, notes: Sequence[str]) -> None:
    with _lock(entry / "end", waits=True):
        if _list_pieces(entry) is None:
            facts = [find_facts(note).to_json() for note in notes]
            end: dict[str, object] = {"pieces": count, "notes": notes, "facts": facts}
            end["warnings"] = [is_warning(note) for note in notes]
            atomic.replace_file(entry / _END_FILE, json.dumps(end))


def _cut_pieces(
    records: Iterator[tuple[str, Record]], limit: float
) -> Iterator[Iterator[tuple[str, Record]]]:
    """There is always a first piece, even if it has no records."""
    number = filled = 0

    def find_piece(named: tuple[str, Record]) -> int:
        nonlocal number, filled
        size = _measure(named[1])
        if filled and filled + size > limit:
            number, filled = number + 1, 0
        filled += size
        return number

    for _, piece in itertools.groupby(records, find_piece):
        yield piece
    if not filled:
        yield iter(())


def _measure(record: Record) -> int:
    if isinstance(record.values, UnusableRecord):
        return _RECORD_BYTES
    values = (one.value if isinstance(one, JsonValue) else one for one in record.values.values())
    return _RECORD_BYTES + sum(len(str(one).encode(errors="replace")) for one in values)


def _lock(path: Path, *, waits: bool) -> contextlib.AbstractContextManager[bool]:
    return locks.hold_lock(path.with_suffix(".lock"), waits=waits)


@contextlib.contextmanager
def _fork_helpers(work: Callable[[int, int], None], starts: Sequence[int]) -> Iterator[None]:
    """Forks share the model's memory, and like a data loader's workers they never touch a GPU."""
    if starts:
        os.environ["TOKENIZERS_PARALLELISM"] = "false"  # Its threads would not survive a fork.
    context = multiprocessing.get_context("fork")
    helpers = [context.Process(target=work, args=(start, os.getpid())) for start in starts]
    try:
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            for helper in helpers:
                helper.start()
        yield
    finally:
        for helper in helpers:
            if helper.pid is not None:
                helper.kill()
                helper.join()


def _read_notes(end: dict[str, Any]) -> list[str]:
    notes = zip(end["notes"], end["facts"], end["warnings"], strict=True)
    return [Note(text, DataFacts.from_json(facts), is_warning=flag) for text, facts, flag in notes]
