"""The statement that a participant signs for each of its updates.

Receipts and manifests hold the values of a statement, so that anybody can rebuild the signed text.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Self

from fedtrain.contract import ParticipantTask, Receipt, encode_task
from fedtrain.files.digest import digest_bytes
from fedtrain.files.manifest import Accepted, Manifest
from fedtrain.files.schema import Schema


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """The values that a participant signs for one update.

    `seeds` (the digest of the encrypted seeds) and `bound` (the norm bound) are None unless the
    update is sealed. `task` comes from `digest_task`, and is None for an opening and under a roster
    of version 1.
    """

    training: str
    round: int
    participant: str
    attempt: int
    base: str | None
    digest: str | None
    roster: str | None
    epsilon: float | None
    seeds: str | None
    bound: float | None
    task: str | None

    @classmethod
    def from_receipt(cls, receipt: Receipt) -> Self:
        return cls(
            training=receipt.training,
            round=receipt.round,
            participant=receipt.participant,
            attempt=receipt.attempt,
            base=receipt.base,
            digest=receipt.digest,
            roster=receipt.roster,
            epsilon=receipt.epsilon,
            seeds=seeds_digest(receipt.seeds),
            bound=receipt.bound,
            task=receipt.task,
        )

    @classmethod
    def from_accepted(cls, manifest: Manifest, entry: Accepted) -> Self:
        return cls(
            training=manifest.training,
            round=manifest.round,
            participant=entry.participant,
            attempt=entry.attempt,
            base=manifest.base,
            digest=entry.digest,
            roster=manifest.roster,
            epsilon=entry.epsilon,
            seeds=entry.seeds,
            bound=entry.bound,
            task=entry.task,
        )

    def to_bytes(self) -> bytes:
        document = asdict(self)
        if self.task is None:  # signatures under a roster of version 1 do not have this field
            del document["task"]
        return _encode(document)


def digest_task(task: ParticipantTask, schema: Schema | None = None) -> str:
    """The digest of everything in a task that all participants of a round have in common.

    A coordinator that could give the others a task on which they learn nothing, such as zero steps,
    would find one participant's update in the sum (Pasquini et al. 2022, arXiv:2111.07380). So the
    digest covers every field, including future ones, except those that are known to differ.

    Args:
        schema: the global model's schema, if the update is sealed. The model's digest does not
            cover it, yet it decides which values of the updates are added to each other.
    """
    document = json.loads(encode_task(task))
    for name in ("participant", "attempt", "output"):
        del document[name]
    if document["adapters"] is not None:
        document["adapters"].pop("rank", None)
    return digest_bytes(_encode([document, None if schema is None else schema.to_json()]))


def seeds_digest(seeds: Mapping[str, str] | None) -> str | None:
    """The digest of an update's encrypted seeds, or None if the update is not sealed."""
    return None if seeds is None else digest_bytes(_encode(dict(seeds)))


def _encode(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":"), sort_keys=True).encode()
