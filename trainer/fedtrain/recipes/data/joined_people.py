"""Numbers the people of all pieces together, exactly as a single pass would.

Each piece numbers its own people, and the cache must not hold an id or a hash of one by which to
match them. So one process parses the files once more, without tokenizing, and reads the id in the
first record of each piece's people. Only that process has all people in memory.
"""

import itertools
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import numpy as np

from fedtrain.common import file_status, locks
from fedtrain.recipes.data.cache import SPLITS, read_patients, stage_folder, write_durably
from fedtrain.recipes.data.file_digests import ReportProgress
from fedtrain.recipes.data.people import UNKNOWN, People
from fedtrain.recipes.data.pieces import Corpus, read_tallies
from fedtrain.recipes.data.record_types import Record, UnusableRecord
from fedtrain.recipes.data.tokenizing import TokenizePass


def join_people(corpus: Corpus, folder: Path, report: ReportProgress) -> None:
    """Create `folder` with `NAME.patients` for each whole split, unless another process has."""
    with locks.hold_lock(folder.with_suffix(".lock")):
        if file_status.is_dir(folder):
            return
        _, total = corpus.count_pieces()
        with (
            stage_folder(folder) as partial,
            write_durably(partial / "kept.patients") as kept,
            write_durably(partial / "held.patients") as held,
        ):
            for done, (piece, numbers) in enumerate(_number_pieces(corpus), 1):
                table = np.array([*numbers, UNKNOWN], np.int64)  # UNKNOWN is the index -1.
                for name, file in zip(SPLITS, (kept, held), strict=True):
                    file.write(table[read_patients(piece / name)].tobytes())
                report(done, total)


def _number_pieces(corpus: Corpus) -> Iterator[tuple[Path, list[int]]]:
    """Each piece, with the number in the corpus for each of its own numbers."""
    known = People(files=())
    for entry, group in corpus.entries:
        with group.expect_unchanged():
            records = (record for _, record in corpus.tokenizing.read(group.names, []))
            for piece, tally in read_tallies(entry):
                own = itertools.islice(records, tally.counts.read)
                ids = _read_ids(corpus.tokenizing, own, tally.first_records)
                yield piece, [known.number_by_id(text) for text in ids]


def _read_ids(
    tokenizing: TokenizePass, records: Iterable[Record], positions: Sequence[int]
) -> Iterator[str]:
    wanted = set(positions)
    for position, record in enumerate(records):
        if position in wanted:
            assert not isinstance(record.values, UnusableRecord), "the record was tokenized"
            person = tokenizing.read_person(record.values)
            assert person is not None, "people without an id need a single pass"
            yield person
