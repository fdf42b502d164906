"""`manifest.json` describes a published global model and the updates that went into it.

It holds no time or host name, so the same updates always give the same bytes. It remembers each
participant's last accepted update, because the operator keeps only `spec.history` rounds.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Self

from fedtrain.files.digest import algorithm_of, digest_bytes

VERSIONS: Mapping[str, int] = {"sha256": 1, "blake3": 2}
"""Hash algorithm of the model's digest → version of the manifest's format.

A release of fedtrain that knows only sha256 rejects a manifest of version 2, and names the version
in its error.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Accepted:
    """An accepted update in a global model's manifest.

    weight: the update's share n_k / n of all weights. norm: the L2 norm of the update's parameters.
    epsilon: the privacy budget that each of the participant's patients had spent, or None without a
    budget. seeds, bound, task, signature: the signed values of the update's receipt, see
    `fedtrain.identity.statements`, or None if the updates are not signed.
    """

    participant: str
    attempt: int
    weight: float
    samples: int
    digest: str
    norm: float = 0.0
    cosine: float | None = None
    epsilon: float | None = None
    seeds: str | None = None
    bound: float | None = None
    signature: str | None = None
    task: str | None = None

    @property
    def receipt(self) -> dict[str, Any]:
        """The values from the participant's receipt that the operator shows."""
        values = {"samples": self.samples, "digest": self.digest}
        return values if self.epsilon is None else {**values, "epsilon": self.epsilon}


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejected:
    """A rejected update in a manifest; `sentence` is the message for its participant."""

    participant: str
    attempt: int
    reason: str
    sentence: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """A global model's manifest.

    Attributes:
        training: The training's UID.
        n: The aggregation's number within the round.
        base: Digest of the previous global model, or None for an initial model.
        size: Total size of the model's files in bytes.
        counters: Samples and bytes of the accepted updates; tensors and elements of the model;
            and the `READING` of each update that states one.
        last_accepted: The (round, attempt) of each participant's latest accepted update.
        files: The sha256 of each text file next to the model.
        base_model: Digest of an adapter's frozen base model.
        measured: Measurements of the new model, such as "residual".
        roster: Fingerprint of the roster whose participants signed the updates.
        previous: The sha256 of the previous manifest, if the updates are signed.
    """

    training: str
    round: int
    n: int
    base: str | None
    digest: str
    size: int
    strategy: Mapping[str, Any] | None = None
    accepted: tuple[Accepted, ...] = ()
    rejected: tuple[Rejected, ...] = ()
    counters: Mapping[str, int] = field(default_factory=dict)
    last_accepted: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)
    base_model: str | None = None
    measured: Mapping[str, float] = field(default_factory=dict)
    roster: str | None = None
    previous: str | None = None

    @property
    def version(self) -> int:
        return VERSIONS[algorithm_of(self.digest)]

    def to_json(self) -> str:
        document = _omit_none({**asdict(self), "version": self.version})
        document["accepted"] = [_omit_none(entry) for entry in document["accepted"]]
        if self.roster is not None:
            document["checksum"] = _checksum(document)
        return json.dumps(document, indent=1, sort_keys=True) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Parse manifest.json. Raises ValueError if `text` is not a manifest."""
        malformed = ValueError, TypeError, KeyError, AttributeError, RecursionError, OverflowError
        try:
            document: dict[str, Any] = json.loads(text)
            checksum = document.pop("checksum", None)
            if checksum is not None and checksum != _checksum(document):
                raise ValueError("its checksum is wrong")
            document["accepted"] = tuple(Accepted(**entry) for entry in document["accepted"])
            document["rejected"] = tuple(Rejected(**entry) for entry in document["rejected"])
            last = document.get("last_accepted", {})
            document["last_accepted"] = {name: (int(r), int(n)) for name, (r, n) in last.items()}
            files = document.get("files", {})
            document["files"] = {str(name): str(sha256) for name, sha256 in files.items()}
            version = document.pop("version", 1)
            manifest = cls(**document)
            known = manifest.version
        except malformed as error:
            raise ValueError(f"not a manifest: {error}") from error
        if version != known:
            raise ValueError(f"manifest version {version} is not {known}")
        return manifest


_OMITTED_IF_NONE = frozenset(
    {"epsilon", "seeds", "bound", "signature", "task", "roster", "previous"}
)
"""Fields that the first release would reject, so they are written only when set."""


def _omit_none(document: Mapping[str, Any]) -> dict[str, Any]:
    return {k: v for k, v in document.items() if v is not None or k not in _OMITTED_IF_NONE}


def _checksum(document: Mapping[str, Any]) -> str:
    return digest_bytes(json.dumps(document, separators=(",", ":"), sort_keys=True).encode())
