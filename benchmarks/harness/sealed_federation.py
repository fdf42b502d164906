"""Simulates, in one process, a federation whose participants sign and seal their updates."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from fedtrain.aggregation import engine, masked_sum
from fedtrain.contract import (
    IDENTITY_ENV,
    MESSAGE_ENV,
    ROOT_ENV,
    SCRATCH_ENV,
    TASK_ENV,
    AggregateTask,
    Message,
    ModelRef,
    ParticipantTask,
    Role,
    encode_task,
    gathered_folder,
    global_folder,
    opening_folder,
    update_folder,
)
from fedtrain.files.modelfiles import open_model
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from fedtrain.models.factory import create_weights
from fedtrain.participant.exchange_store import Store
from fedtrain.participant.publishing.submission import Submission
from fedtrain.sealing import __main__ as key_holder
from fedtrain.sealing import key_holder as openings

UID = "0123-4567"
BOUND = 1.0

Arrays = dict[str, np.ndarray]


@dataclass(kw_only=True)
class SealedFederation:
    """A training whose participants have keys to sign and seal updates; tests run each step of a
    round.

    shapes: name → shape of each tensor of the model. sealed: whether updates are sealed, or only
    signed. holders: the number of key holders, who are the first participants. bound: the
    training's strategy.normBound. minimum: the roster's and the quorum's.
    """

    folder: Path
    patch: pytest.MonkeyPatch
    names: Sequence[str]
    shapes: Mapping[str, tuple[int, ...]]
    sealed: bool = True
    holders: int = 3
    bound: float = BOUND
    minimum: int = 3
    model: ModelRef = field(init=False)
    roster: Roster = field(init=False)
    identities: dict[str, ParticipantIdentity] = field(init=False)

    def __post_init__(self) -> None:
        keys = {name: SecretKey.generate(name) for name in self.names}
        holders = self.names[: self.holders] if self.sealed else ()
        self.roster = Roster.from_keys([key.public for key in keys.values()], holders, self.minimum)
        self.identities = {
            name: ParticipantIdentity(key, self.roster) for name, key in keys.items()
        }
        for name, identity in self.identities.items():
            write_identity(identity, self.folder / "identities" / name)
        task = self.task(Role.INIT, self.names[0], 0, 1, global_folder(0, 1))
        text = Store(root=self.root, task=task).publish_untrained(create_weights(self.arrays()))
        digest = engine.Manifest.from_json(text).digest
        self.model = ModelRef(path=task.output, digest=digest)

    @property
    def root(self) -> Path:
        return self.folder / "exchange"

    @property
    def sealing(self) -> dict[str, Any] | None:
        if not self.sealed:
            return None
        rules = {"holders": list(self.roster.holders), "minimum": self.minimum}
        return {"bound": self.bound, "parties": len(self.names), **rules}

    def arrays(self, delta: Arrays | None = None) -> Arrays:
        """A model of zeros, with `delta` added if it is given."""
        zeros = {name: np.zeros(shape, np.float32) for name, shape in self.shapes.items()}
        return zeros if delta is None else {name: zeros[name] + delta[name] for name in zeros}

    def task(
        self, role: Role, name: str, number: int, attempt: int, output: str, **more: Any
    ) -> ParticipantTask:
        return ParticipantTask(
            role=role,
            training="digits",
            uid=UID,
            round=number,
            participant=name,
            attempt=attempt,
            output=output,
            **more,
        )

    def train(
        self, name: str, delta: Arrays, *, number: int = 1, attempt: int = 1, **changes: Any
    ) -> Path:
        """Publish the update of a participant, and return the update's folder.

        changes: fields in which the participant's task differs from the usual one.
        """
        task = self.task(
            Role.TRAIN,
            name,
            number,
            attempt,
            update_folder(name, number, attempt),
            model=self.model,
            roster=self.roster.fingerprint,
            sealing=self.sealing,
        )
        task = replace(task, **changes)
        self.patch.setenv(IDENTITY_ENV, str(self.folder / "identities" / name))
        weights = create_weights(self.arrays())
        store = Store(root=self.root, task=task)
        weights = store.load(weights)
        for tensor in weights.schema.tensors:
            parts, flat = dict(weights.values(tensor.name)), delta[tensor.name].reshape(-1)
            changed = [(at, part + flat[at : at + part.size]) for at, part in parts.items()]
            weights.fill(tensor.name, changed)
        store.publish_update(weights, Submission(samples=10, metrics={}))
        return self.root / task.output

    def aggregate_task(self, role: Role, output: str, number: int, **more: Any) -> AggregateTask:
        known: dict[str, Any] = {
            "role": role,
            "training": "digits",
            "uid": UID,
            "round": number,
            "attempt": 1,
            "model": self.model,
            "output": output,
            "candidates": (),
            "minimum": 1,
            "population": len(self.names),
            "weight": "Uniform",
            "roster": self.roster.fingerprint,
            "sealing": self.sealing,
        }
        return AggregateTask(**known | more)

    def gather(
        self, names: Sequence[str], *, number: int = 1, attempt: int = 1, minimum: int = 3
    ) -> Message:
        """Add up the sealed updates of the participants `names`."""
        output = gathered_folder(number, attempt)
        candidates = tuple((name, 1) for name in sorted(names))
        task = self.aggregate_task(
            Role.GATHER, output, number, candidates=candidates, minimum=minimum
        )
        return masked_sum.sum_masked_updates(task, self.root, threads=2)

    def open_task(
        self,
        holder: str,
        seeds: Sequence[str],
        *,
        number: int = 1,
        attempt: int = 1,
        n: int = 1,
    ) -> ParticipantTask:
        """The task for a key holder to sum the masks `seeds` of set number `n`."""
        sealing = {"gathered": gathered_folder(number, n), "seeds": list(seeds)}
        output = opening_folder(holder, number, attempt)
        task = self.task(Role.OPEN, holder, number, attempt, output, model=self.model)
        return replace(task, roster=self.roster.fingerprint, sealing=sealing)

    def open(self, holder: str, seeds: Sequence[str], **numbers: int) -> Path:
        """Let a key holder do its `open_task`, and return the folder with the sum of the masks."""
        task = self.open_task(holder, seeds, **numbers)
        records = self.folder / "scratch" / holder / "opened"
        openings.open_set(task, self.root, self.identities[holder], records)
        return self.root / task.output

    def ask(self, holder: str, task: ParticipantTask, scratch: str = "") -> tuple[int, Message]:
        """Run a key holder's program with any task; return its exit code and termination message.

        scratch: the name of the scratch volume; by default the holder's own.
        """
        message = self.folder / "message.json"
        variables = {
            TASK_ENV: encode_task(task),
            ROOT_ENV: self.root,
            IDENTITY_ENV: self.folder / "identities" / holder,
            SCRATCH_ENV: self.folder / "scratch" / (scratch or holder),
            MESSAGE_ENV: message,
        }
        with self.patch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, str(value))
            code = key_holder.main()
        said = Message.decode(message.read_text())
        assert said is not None
        return code, said

    def publish(
        self, opened: Sequence[tuple[str, int]], *, number: int = 1, n: int = 1, **more: Any
    ) -> Message:
        """Make the next global model: subtract the masks that the key holders have summed from the
        sum of the sealed updates.
        """
        sealing = {**(self.sealing or {}), "gathered": gathered_folder(number, n)}
        sealing["openings"] = [list(one) for one in opened]
        return self.aggregate(number=number, sealing=sealing, **more)

    def aggregate(self, *, number: int = 1, **more: Any) -> Message:
        task = self.aggregate_task(Role.AGGREGATE, global_folder(number, 1), number, **more)
        message = engine.aggregate(task, self.root, threads=2)
        self.model = ModelRef(path=task.output, digest=message.result["digest"])
        return message

    def open_and_publish(self, *, number: int = 1, **more: Any) -> Message:
        """Let the first two key holders open the round's sum, and make the next global model."""
        first, second, *third = self.roster.holders
        self.open(first, [second, *third] if third else [first], number=number)
        self.open(second, [first] if third else [second], number=number)
        return self.publish([(first, 1), (second, 1)], number=number, **more)

    def run_round(self, deltas: Mapping[str, Arrays], *, number: int = 1, **more: Any) -> Message:
        """Run a whole round with these updates, and return the aggregator's message."""
        for name, delta in deltas.items():
            self.train(name, delta, number=number)
        more["candidates"] = tuple((name, 1) for name in sorted(deltas))
        if not self.sealed:
            return self.aggregate(number=number, **more)
        self.gather(list(deltas), number=number)
        return self.open_and_publish(number=number, **more)

    def tensor(self, name: str) -> np.ndarray:
        """A tensor of the current global model."""
        with open_model(self.root / self.model.path) as model:
            return model.read(name)


def updates(
    names: Sequence[str], shapes: Mapping[str, tuple[int, ...]], seed: int = 1
) -> dict[str, Arrays]:
    """A random update for each participant, with half the norm that the bound allows."""
    random = np.random.default_rng(seed)
    found = {}
    for name in names:
        delta = {tensor: random.standard_normal(shape) for tensor, shape in shapes.items()}
        norm = np.sqrt(sum(float((part**2).sum()) for part in delta.values()))
        found[name] = {t: (part / norm / 2).astype(np.float32) for t, part in delta.items()}
    return found
