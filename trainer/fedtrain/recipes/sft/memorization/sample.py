"""Chooses the records to check, and remembers which of them each round has trained on.

The rounds are in `trained.jsonl`, in the participant's folder on its scratch volume.
"""

import itertools
import json
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from blake3 import blake3
from numpy.typing import NDArray

from fedtrain.checkpoint import round_state
from fedtrain.contract import ParticipantTask
from fedtrain.distributed.collective import Ranks, SingleRank
from fedtrain.log import log
from fedtrain.participant import seeds
from fedtrain.recipes.data import IGNORED, Split, TokenDataset
from fedtrain.recipes.training.batches import Record, shuffle_epochs
from fedtrain.recipes.training.order import Slice
from fedtrain.supervisor.progress import tracker

_ROUNDS_FILE = "trained.jsonl"
_ONE_RANK = SingleRank()

Indexes = NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class Sample:
    """The indexes of distinct records.

    Attributes:
        random, duplicated: Training records, of which some may be in both.
        unseen: Those of `tests` that show what a model repeats without having learned it.
    """

    random: Indexes
    duplicated: Indexes
    tests: Indexes
    unseen: Indexes

    def list_training(self, random: Indexes | None = None) -> list[int]:
        """Each training record once, or those of `random` and the duplicated ones."""
        drawn = self.random if random is None else random
        return list(dict.fromkeys([*drawn.tolist(), *self.duplicated.tolist()]))

    def restrict(self, training: Sequence[int], tests: Sequence[int]) -> Sample:
        """The part of the sample that is among these training records and test records."""

        def keep(own: Indexes, allowed: Sequence[int]) -> Indexes:
            return own[np.isin(own, allowed)]

        return Sample(
            random=keep(self.random, training),
            duplicated=keep(self.duplicated, training),
            tests=keep(self.tests, tests),
            unseen=keep(self.unseen, tests),
        )


def choose_sample(
    training: TokenDataset, tests: TokenDataset, pool: Indexes, size: int, ranks: Ranks = _ONE_RANK
) -> Sample:
    """A sample of the training records in `pool`, and of the test records that copy none at all.

    The hashes decide, so the order of the files and the number of ranks do not. This is
    collective, because the ranks share the hashing.
    """
    whole, learned, lengths = _hash_records(training, ranks)
    tested, answers, _ = _hash_records(tests, ranks)
    _, first = np.unique(whole[pool], return_index=True)
    distinct = pool[first]
    _, at, copies = np.unique(learned[pool], return_index=True, return_counts=True)
    # By copies alone, answers such as "None." would come first, which are too short to count.
    copied_tokens = np.where(copies > 1, copies * lengths[pool[at]].astype(np.int64), 0)
    most = np.argsort(-copied_tokens, kind="stable")[: min(size // 2, int((copies > 1).sum()))]
    hashes, own = np.unique(tested, return_index=True)
    own = own[~np.isin(hashes, whole)][:size]
    # A note that was copied into a test record is recited, and would hide all shorter passages.
    # But if most answers recur, they are labels, which the model is meant to repeat.
    unseen = own[~np.isin(answers[own], learned)]
    if 2 * len(unseen) <= len(own):
        unseen = own
    return Sample(random=distinct[:size], duplicated=pool[at[most]], tests=own, unseen=unseen)


def hash_record(record: Record) -> bytes:
    digest = blake3(np.array([*record["input_ids"], *record["labels"]], "<i4").tobytes())
    for image in record.get("images", ()):
        digest.update(image.digest.encode())
    return digest.digest(8)


def _hash_records(records: TokenDataset, ranks: Ranks) -> NDArray[np.uint64]:
    """For each record: its hash, the hash of the text that is learned, and that text's length."""
    start = len(records) * ranks.rank // ranks.world
    count = len(records) * (ranks.rank + 1) // ranks.world - start
    hashes = np.zeros((3, count), np.uint64)
    for index in range(count):
        record = records[start + index]
        labels = np.array(record["labels"], "<i4")
        learned = labels[labels != IGNORED]
        whole, text = hash_record(record), blake3(learned.tobytes()).digest(8)
        hashes[:, index] = int.from_bytes(whole), int.from_bytes(text), len(learned)
        if index % 1024 == 0:
            tracker.report(index, count)
    return np.concatenate(ranks.gather(hashes), axis=1)


def list_drawn(task: ParticipantTask, available: int, own: Slice) -> Indexes:
    """The records of a slice, in a training whose order has no secret."""
    seed = seeds.derive(task.seed, own.first, task.participant)
    # Two epochs' worth of any order has every record.
    drawn = itertools.islice(
        shuffle_epochs(available, seed, own.start), min(own.count, 2 * available)
    )
    return np.unique(np.fromiter(drawn, np.int64))


def note_round(task: ParticipantTask, split: Split, own: Slice) -> None:
    line = [name_split(split), own.number, own.first, own.start, own.count]
    round_state.append(task, _ROUNDS_FILE, json.dumps(line) + "\n")


def list_trained(task: ParticipantTask, split: Split) -> Indexes:
    """The records that are known to be in the rounds up to the task's, perhaps none."""
    try:
        text = (round_state.participant_folder(task) / _ROUNDS_FILE).read_text("utf-8")
        rounds = {line[1]: line for line in map(json.loads, text.splitlines())}
    except FileNotFoundError:
        rounds = {}
    except (OSError, ValueError) as error:
        log(f"cannot read {_ROUNDS_FILE} ({type(error).__name__}), so the whole sample is checked")
        rounds = {}
    trained = np.empty(0, np.int64)
    for name, number, first, start, count in rounds.values():
        is_needed = number <= task.round and len(trained) < len(split.records)
        if is_needed and name == name_split(split):
            own = Slice(number=number, first=first, start=start, count=count)
            trained = np.union1d(trained, list_drawn(task, len(split.records), own))
    return trained


def name_split(split: Split) -> str:
    """A name that changes with the files and with how they are read, as that of their cache."""
    return blake3(" ".join("/".join(stem.parts[-3:]) for stem in split.stems).encode()).hexdigest(8)
