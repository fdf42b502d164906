"""Decides which participant gets a record, and whether for training or for testing."""

import itertools
import random
import re
import unicodedata
from collections.abc import Collection, Iterator

from blake3 import blake3

from fedtrain.contract.splitting import BASE_CLAIM

TEST_EVERY = 5
NAME_LENGTH = 28
"""Leaves room for a number, and for `-scratch` in the name of a claim."""
_SPELLED = str.maketrans({"ø": "o", "æ": "ae", "œ": "oe", "ł": "l", "đ": "d", "\u0131": "i"})


def name_participant(branch: str, taken: Collection[str]) -> str:
    """A valid name that resembles `branch`, and clashes with none of `taken` or their claims."""
    plain = unicodedata.normalize("NFKD", branch.casefold().translate(_SPELLED))
    letters = "".join(c for c in plain if not unicodedata.combining(c))
    stem = "-".join(re.findall("[a-z0-9]+", letters))
    if stem[:1].isdigit():
        stem = f"site-{stem}"
    stem = stem[:NAME_LENGTH].rstrip("-")
    first = 2 if stem else len(taken) + 1
    numbered = (f"{stem or 'site'}-{number}" for number in itertools.count(first))
    return next(
        name
        for name in itertools.chain([stem], numbered)
        if name not in ("", BASE_CLAIM, *taken) and not name.endswith("-scratch")
    )


def _take_turns(count: int, first: list[int]) -> Iterator[int]:
    """Each number below `count` equally often. The order changes, since rows may have a rhythm."""
    generator = random.Random(0)  # noqa: S311 (the same split on every machine)
    yield from first
    while True:
        yield from generator.sample(range(count), count)


class Dealer:
    """Remembers where each group of records went, in about 150 bytes. A group is a person, a
    document, or the copies of a text.

    Args:
        holds_out: Whether some groups are for testing, because there are no test files.
    """

    def __init__(self, *, holds_out: bool) -> None:
        self._holds_out = holds_out
        self._places: dict[bytes, tuple[int, bool]] = {}
        self._turns: dict[tuple[int, bool], Iterator[int]] = {}
        self._test_turns: dict[int, Iterator[int]] = {}

    def restart_test_turns(self) -> None:
        """Choose the test records of the next file as if it had a participant of its own."""
        self._test_turns.clear()

    def place(
        self, group: str, branch: int | None, participants: int, *, is_test: bool
    ) -> tuple[int, bool]:
        """The participant that got the group's first record, and whether that was for testing."""
        key = blake3(group.encode()).digest(12)
        if key not in self._places:
            if branch is None:
                turns = self._turns.setdefault(
                    (participants, is_test), _take_turns(participants, [])
                )
                branch = next(turns)
            if self._holds_out:  # Two groups suffice for a participant to train and to test.
                turns = self._test_turns.setdefault(
                    branch, _take_turns(TEST_EVERY, [1, 0, 1, 1, 1])
                )
                is_test = next(turns) == 0
            self._places[key] = branch, is_test
        return self._places[key]
