"""The roster: the public keys of all participants, and the rules for opening sealed sums.

Every participant keeps its own copy of the roster of public keys beside its secret key. So nobody
else, the coordinator included, can replace a key in a participant's copy. The participants compare
the roster by its fingerprint.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any, Self

from fedtrain.contract import MIN_UPDATES as MIN_UPDATES
from fedtrain.identity.keys import KeyInvalid, PublicKey

HOLDER_COUNTS = (2, 3)
"""Allowed numbers of key holders. It takes two to open a sum: both of two, or any two of three."""

VERSION = 2
"""Version of new rosters. From version 2 on, participants also sign the task that they were given.

A roster of version 1 has no field `version`, so its fingerprint stays what it has always been.
"""

SHARED_NOISE_VERSION = 3
"""Version of the rosters with `colluders`, and only of those, so that others keep their
fingerprints and earlier versions refuse these."""


class RosterInvalid(ValueError):
    """A file is not a valid roster."""


@dataclass(frozen=True, kw_only=True)
class Roster:
    """The participants' public keys, and the rules for opening a sum.

    Attributes:
        keys: Each participant's public key in base64.
        holders: The key holders, or () if updates are not sealed.
        minimum: The fewest updates in a sum that a key holder will open.
        colluders: The most participants whose keys or noise one observer may have, or None if the
            participants may not share the noise of a privacy budget.
        version: See `VERSION`. The fingerprint covers it, so nobody can lower it unnoticed.
    """

    keys: Mapping[str, str]
    holders: tuple[str, ...] = ()
    minimum: int = MIN_UPDATES
    colluders: int | None = None
    version: int = VERSION

    @classmethod
    def from_keys(
        cls,
        keys: Iterable[PublicKey],
        holders: Sequence[str] = (),
        minimum: int = MIN_UPDATES,
        colluders: int | None = None,
    ) -> Self:
        """Make the roster of the participants who own `keys`. Raises RosterInvalid."""
        known: dict[str, str] = {}
        for key in keys:
            if known.setdefault(key.name, key.base64) != key.base64:
                raise RosterInvalid(f"{key.name} has two keys; pass only the newer one")
        roster = cls(
            keys=dict(sorted(known.items())),
            holders=tuple(holders),
            minimum=minimum,
            colluders=colluders,
            version=VERSION if colluders is None else SHARED_NOISE_VERSION,
        )
        roster.check()
        return roster

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Read a roster from its JSON text. Raises RosterInvalid."""
        try:
            document = json.loads(text.lstrip("\ufeff"))
            keys = {str(name): str(key) for name, key in document["keys"].items()}
            holders = tuple(str(name) for name in document["holders"])
            minimum, version = int(document["minimum"]), int(document.get("version", 1))
            colluders = document["colluders"] if version == SHARED_NOISE_VERSION else None
            roster = cls(
                keys=keys, holders=holders, minimum=minimum, colluders=colluders, version=version
            )
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            raise RosterInvalid("the file is not a roster from `fedtrain keys roster`") from error
        roster.check()
        return roster

    def check(self) -> None:
        """Check the roster's version, keys, key holders and minimum. Raises RosterInvalid."""
        if not 1 <= self.version <= SHARED_NOISE_VERSION:
            raise RosterInvalid(f"version: {self.version} is not supported; upgrade fedtrain")
        try:
            for name, key in self.keys.items():
                PublicKey.from_base64(name, key)
        except KeyInvalid as error:
            raise RosterInvalid(str(error)) from error
        if twice := [name for name in self.holders if self.holders.count(name) > 1]:
            raise RosterInvalid(f"the key holder {twice[0]} is named twice")
        if self.holders and len(self.holders) not in HOLDER_COUNTS:
            raise RosterInvalid(f"a roster has 2 or 3 key holders, not {len(self.holders)}")
        if len(self.holders) == 2 and not self.signs_tasks:
            raise RosterInvalid(f"version: two key holders need {VERSION}; make the roster again")
        if missing := [name for name in self.holders if name not in self.keys]:
            raise RosterInvalid(f"the key holder {missing[0]} has no key in the roster")
        if self.minimum < MIN_UPDATES:
            raise RosterInvalid(f"minimum: {self.minimum} is too small; use {MIN_UPDATES} or more")
        if self.colluders is not None or self.version == SHARED_NOISE_VERSION:
            self._check_shared_noise()

    def _check_shared_noise(self) -> None:
        if self.version != SHARED_NOISE_VERSION:
            raise RosterInvalid(f"version: colluders need {SHARED_NOISE_VERSION}")
        if len(self.holders) != 2:
            problem = f"shared noise needs 2 key holders, not {len(self.holders)}"
            raise RosterInvalid(f"{problem}; name two with --holders A,B")
        if self.minimum > len(self.keys):
            raise RosterInvalid(f"minimum: {self.minimum} is more than {len(self.keys)} members")
        if type(self.colluders) is not int or not 1 <= self.colluders < self.minimum:
            remedy = f"use 1 to {self.minimum - 1}, fewer than the minimum"
            raise RosterInvalid(f"colluders: {self.colluders!r:.20} is out of range; {remedy}")
        if len(set(self.keys.values())) < len(self.keys):
            raise RosterInvalid("two members have the same key, so each knows the other's noise")

    @property
    def signs_tasks(self) -> bool:
        """Whether the signature of an update must cover the participant's task."""
        return self.version >= 2

    @property
    def is_rehearsal(self) -> bool:
        """Whether any member has a throwaway key from `fedtrain init`."""
        return any(PublicKey.from_base64(*entry).is_rehearsal for entry in self.keys.items())

    def _document(self) -> dict[str, Any]:
        document = asdict(self)
        if self.colluders is None:
            del document["colluders"]
        if self.version == 1:
            del document["version"]
        return document

    def to_json(self) -> str:
        return json.dumps(self._document(), indent=1, sort_keys=True) + "\n"

    @cached_property
    def fingerprint(self) -> str:
        """The roster's fingerprint: 32 hexadecimal digits that people can compare by telephone."""
        text = json.dumps(self._document(), separators=(",", ":"), sort_keys=True)
        return hashlib.sha256(text.encode()).hexdigest()[:32]

    def get_key(self, name: str) -> PublicKey | None:
        text = self.keys.get(name)
        return None if text is None else PublicKey.from_base64(name, text)
