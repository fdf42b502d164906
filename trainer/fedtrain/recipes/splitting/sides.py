"""Decides which groups of records are for testing, by their content instead of their position.

A group thus keeps its side when an export is sorted or grows, or when its labels are corrected.
"""

from collections import defaultdict

from blake3 import blake3

TEST_EVERY = 5
_RANKS = 2**64


def hash_name(name: str) -> bytes:
    return blake3(name.encode()).digest(12)


class Sides:
    """Learns of all training records with `add`, before `choose_tests` decides."""

    def __init__(self) -> None:
        self._ranks: dict[bytes, int] = {}
        self._by_branch: dict[str, set[bytes]] = defaultdict(set)
        self._learned: set[bytes] = set()
        self._tested: set[bytes] = set()

    def add(self, group: str, identity: str, branch: str) -> None:
        """`identity` names the record's person or text. A group with another name, such as a
        document, is known by all of its records. `branch` is "" if the record is dealt out."""
        key = hash_name(group)
        rank = int.from_bytes(hash_name(identity)[:8])
        if identity != group:
            rank = (rank + self._ranks.get(key, 0)) % _RANKS
        self._ranks[key] = rank
        self._by_branch[branch].add(key)

    def keep_side(self, group: str, *, is_test: bool) -> None:
        """Note the side of one of the group's records in an earlier project. Training wins."""
        (self._tested if is_test else self._learned).add(hash_name(group))

    def is_learned(self, group: str) -> bool:
        return hash_name(group) in self._learned

    def choose_tests(self, participants: int) -> set[bytes]:
        """The groups whose ranks are in the lowest fifth, and for each participant at least one,
        but none that an earlier project has trained on.

        A small branch gives up its lowest group. As it grows, that is the same or a new one.
        """
        tests = {key for key, rank in self._ranks.items() if rank < _RANKS // TEST_EVERY}
        tests = (tests | self._tested) - self._learned
        for branch, groups in sorted(self._by_branch.items()):
            needed = min(1 if branch else participants, len(groups) // 2)
            if (lacking := needed - len(groups & tests)) > 0:
                unlearned = groups - tests - self._learned
                tests.update(sorted(unlearned, key=self._ranks.__getitem__)[:lacking])
        return tests
