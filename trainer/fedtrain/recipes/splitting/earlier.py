"""Knows what earlier projects have trained and tested on, for `fedtrain init --from`.

The last project's data is read as it is. That of its own predecessors may be gone, so each project
keeps the hashes of what they have trained on, with the participant, in `LEARNED_FILE`. Its data
has no column of IDs that no flag has named, so `PEOPLE_FILE` keeps their hashes and sides.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedtrain.contract.splitting import LEARNED_FILE, PEOPLE_FILE
from fedtrain.recipes.data.columns import fold_text
from fedtrain.recipes.splitting.discovery import SplitError
from fedtrain.recipes.splitting.sides import hash_name

_PUNCTUATION = re.compile("[.,;:!?'\"`\u00ab\u00bb\u2018-\u201f\u3001\u3002]")
"""What an export, an editor or a tokenizer may change. Signs, operators and emoji count."""


def name_words(text: str) -> str:
    """The name of a text, whatever its case, its spacing and its punctuation."""
    folded = fold_text(text)
    words = " ".join(_PUNCTUATION.sub(" ", folded).split())
    return f"text {words or folded}"


@dataclass(frozen=True, slots=True)
class Identity:
    """The names by which a record is recognized: its text or images, and any person.

    It has no label, which may have been corrected. With an `owner`, the person's ID means somebody
    else at the other participants.
    """

    contents: Sequence[str]
    person: str | None
    owner: str | None = None

    @property
    def keys(self) -> list[bytes]:
        """The person comes first."""
        return [hash_name(name) for name in (self.person, *self.contents) if name is not None]

    @property
    def whole(self) -> bytes:
        return hash_name(repr((self.person, *self.contents)))


class EarlierRecords:
    """It is empty for a first project.

    Attributes:
        participants: Those that have trained.
        reused: The pairs of a participant and another one that has trained on one of its IDs.
        moved: For such pairs, the records that only the other one has trained on, with the same ID.
    """

    def __init__(self) -> None:
        self._trained: dict[bytes, list[str]] = defaultdict(list)
        self._tested: dict[bytes, list[str]] = defaultdict(list)
        self.participants: set[str] = set()
        self.reused: dict[tuple[str, str], None] = {}
        self.moved: dict[tuple[str, str], set[bytes]] = defaultdict(set)

    def add(self, record: Identity, participant: str, *, is_test: bool) -> None:
        for key in (record.whole, *record.keys):
            if is_test:
                self._tested[key].append(participant)
            else:
                self._add_trained(key, participant)

    def _add_trained(self, key: bytes, participant: str) -> None:
        self.participants.add(participant)
        if participant not in self._trained[key]:
            self._trained[key].append(participant)

    def list_trainers(self, record: Identity) -> Sequence[str]:
        """The participants that have trained on the record's person, or else on its content.

        The content counts even with a new person, since an export may give people new ids. But a
        person's test record stays one, although somebody else may have written the same.
        """
        found = _look_up(self._trained, record)
        if record.person is not None and record.whole in self._tested:
            found = found[:1]
        return next(filter(None, found), ())

    def list_testers(self, record: Identity) -> Sequence[str]:
        return [names[-1] for names in _look_up(self._tested, record) if names]

    def note_reuse(self, person: str, participant: str) -> None:
        trainers = self._trained.get(hash_name(person), [])
        if participant not in trainers:
            self.reused.update(dict.fromkeys((participant, trainer) for trainer in trainers))

    def note_move(self, record: Identity, participant: str) -> None:
        """A text that the participant has trained on too may just be a common one."""
        homes = self._trained.get(record.whole, [])
        by_content = _look_up(self._trained, record)[1:]
        if not any(participant in trainers for trainers in (homes, *by_content)):
            for home in homes:
                self.moved[participant, home].add(record.whole)

    def read_learned(self, data: Path) -> None:
        """Add what the predecessors of the project with this data have trained on."""
        try:
            for line in (data / LEARNED_FILE).read_text("ascii").splitlines():
                key, participant = line.split()
                self._add_trained(bytes.fromhex(key), participant)
        except ValueError:
            raise SplitError(f"--from: {data / LEARNED_FILE} is damaged; restore it") from None

    def read_people(self, data: Path) -> None:
        """Add the IDs that `write_people` has noted for the project with this data."""
        try:
            for line in (data / PEOPLE_FILE).read_text("ascii").splitlines():
                key, participant, side = line.split()
                if side == "test":
                    self._tested[bytes.fromhex(key)].append(participant)
                else:
                    self._add_trained(bytes.fromhex(key), participant)
        except ValueError:
            raise SplitError(f"--from: {data / PEOPLE_FILE} is damaged; restore it") from None

    def write_learned(self, data: Path) -> None:
        (data / LEARNED_FILE).parent.mkdir(exist_ok=True)
        with (data / LEARNED_FILE).open("x", encoding="ascii") as file:
            for key, participants in self._trained.items():
                file.writelines(f"{key.hex()} {name}\n" for name in participants)


def write_people(data: Path, people: Iterable[tuple[str, str, bool]]) -> None:
    """`people` has each person's name and participant, and whether the record is for testing."""
    (data / PEOPLE_FILE).parent.mkdir(exist_ok=True)
    with (data / PEOPLE_FILE).open("x", encoding="ascii") as file:
        for person, participant, is_test in people:
            side = "test" if is_test else "train"
            file.write(f"{hash_name(person).hex()} {participant} {side}\n")


def _look_up(participants: Mapping[bytes, list[str]], record: Identity) -> list[list[str]]:
    """The participants that had each of the record's keys."""
    found = [participants.get(key, []) for key in record.keys]
    if record.owner is not None:
        found[0] = [record.owner] if record.owner in found[0] else []
    return found
