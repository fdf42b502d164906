"""Adds up a round's sealed (masked) updates, and publishes the sum with a list of these updates.

The sum of sealed updates is useless until the key holders compute the sum of all masks, which the
aggregator then subtracts.
"""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import numpy as np

from fedtrain.aggregation import prune
from fedtrain.aggregation.acceptance import CandidateStates, weighed
from fedtrain.aggregation.current import Current, open_base
from fedtrain.aggregation.engine import strategy_of, taken_in
from fedtrain.aggregation.inspection import Intake
from fedtrain.aggregation.log import Stopwatch, say
from fedtrain.aggregation.manifests import manifest_of
from fedtrain.aggregation.passes import UnitPass
from fedtrain.aggregation.peers import SingleShard
from fedtrain.aggregation.record import ReportBuilder
from fedtrain.aggregation.round import PIECE, AggregationRound, Folded
from fedtrain.aggregation.server import ServerState
from fedtrain.aggregation.units import Carried, Unit, carried, pieces
from fedtrain.aggregation.updates import Bench, UnitReading, Update
from fedtrain.aggregation.verdicts import Verdicts
from fedtrain.contract import (
    GATHERED_LABEL,
    MANIFEST_FILE,
    SCHEMA_FILE,
    SET_FILE,
    SUM_FILE,
    AggregateTask,
    Message,
)
from fedtrain.files.digest import algorithm_of
from fedtrain.files.manifest import Manifest
from fedtrain.files.publication import Publication, published
from fedtrain.files.tensorfile import TensorWriter
from fedtrain.sealing import fixedpoint
from fedtrain.sealing.gathered import Member, UpdateSet


class Addition(UnitPass):
    """Adds all sealed updates modulo 2^32, and writes the sum to a file."""

    def __init__(
        self,
        tensors: Sequence[Carried],
        updates: Sequence[Update],
        record: ReportBuilder,
        file: TensorWriter,
    ) -> None:
        super().__init__(tensors, updates, record)
        self._file = file

    def work(self, number: int, unit: Unit, bench: Bench) -> None:
        reading = UnitReading(unit, self.updates, bench, self.record)
        for start, stop in pieces(unit, PIECE):
            if self.interrupted:
                return
            total = bench.array("total", stop - start, np.uint32)
            for position, value in reading.values(start, stop):
                if position == 0:
                    np.copyto(total, value.view(np.uint32))
                else:
                    np.add(total, value.view(np.uint32), out=total)
            if not self.record.spoiled:
                self._file.write(unit.tensor.spec.name, start, total.view(np.int32))
        reading.leave_hashes()
        reading.forget()


def gather(task: AggregateTask, root: Path, threads: int) -> Message:
    """Publish the sum of the sealed updates of `task`, and report which updates are in the sum.

    Raises VerdictsError if too few updates are valid, OSError if the exchange volume fails, and
    another FedtrainError for other faults.
    """
    watch = Stopwatch()
    text = published(root / task.output, MANIFEST_FILE) or _publish(task, root, threads)
    manifest = Manifest.from_json(text)
    verdicts = Verdicts(
        candidates=task.candidates, accepted=manifest.accepted, rejected=manifest.rejected
    )
    measured = {
        "digest": manifest.digest,
        "bytes": manifest.counters["bytes"],
        "seconds": round(watch.seconds, 3),
    }
    sentence = f"{len(manifest.accepted)} of {len(task.candidates)} sealed updates were added up"
    return Message(message=sentence, result=verdicts.result(measured, task.missing))


def _publish(task: AggregateTask, root: Path, threads: int) -> str:
    assert task.sealing is not None, "a task to gather has sealed updates"
    strategy, peers = strategy_of(task), SingleShard(task, root)
    with ExitStack() as opened:
        base = open_base(task, root, opened)
        schema = fixedpoint.schema_of(base.schema)
        tensors = carried(schema, None)
        intake = Intake(
            root=root,
            training=task.uid,
            round=task.round,
            base=task.model.digest,
            tensors=tensors,
            roster=task.roster,
            bound=float(task.sealing["bound"]),
            has_budget=task.budget is not None,
        )
        standing, updates = taken_in(task, intake, threads, peers, opened)
        this = AggregationRound(
            task=task,
            strategy=strategy,
            schema=schema,
            tensors=tensors,
            base=base.file,
            base_digest=task.model.digest,
            state=opened.enter_context(ServerState(root / task.model.path, {}, None)),
            updates=updates,
            threads=threads,
            peers=peers,
        )
        prune.unfinished_in((root / task.output).parent, GATHERED_LABEL)
        with Publication(root / task.output, MANIFEST_FILE, GATHERED_LABEL) as new:
            layout, algorithm = schema.layout(), algorithm_of(task.model.digest)
            with TensorWriter(new.path / SUM_FILE, layout, algorithm=algorithm) as file:
                standing = _added(this, standing, file)
                total, size = file.digest(), file.size
            folded = _as_folded(standing, total, size)
            files = {
                SCHEMA_FILE: schema.to_json(),
                SET_FILE: _set(task, base, standing, total).to_json(),
            }
            return new.commit(manifest_of(task, base, folded).to_json(), files)


def _added(
    this: AggregationRound, standing: CandidateStates, file: TensorWriter
) -> CandidateStates:
    """Add up the sealed updates; if some prove to be invalid, add up the other updates again."""
    while True:
        standing, _ = weighed(this.task, standing)
        this.enough(standing)
        watch, members = Stopwatch(), [this.updates[number] for number in standing.members]
        record = ReportBuilder(algorithm_of(this.task.model.digest))
        report = Addition(this.tensors, members, record, file).run(this.threads)
        if out := this.unsound(report, standing):
            standing = this.without(standing, out)
            continue
        read = sum(standing.claims[number].size for number in standing.members)
        say(f"added {len(members)} sealed updates: {watch.rate(read)}")
        return standing


def _as_folded(standing: CandidateStates, total: str, size: int) -> Folded:
    count = len(standing.members)
    return Folded(
        standing=standing,
        weights=[1 / count] * count,
        squares=[0.0] * count,
        cosines=[None] * count,
        model_digest=total,
        state_digest=None,
        size=size,
        indexes={},
    )


def _set(task: AggregateTask, base: Current, standing: CandidateStates, total: str) -> UpdateSet:
    assert task.roster is not None, "sealed updates are signed"
    assert task.sealing is not None, "a task to gather has sealed updates"
    claims = [(standing.candidates[n], standing.claims[n]) for n in standing.members]
    return UpdateSet(
        training=task.uid,
        round=task.round,
        base=base.manifest.digest,
        roster=task.roster,
        bound=float(task.sealing["bound"]),
        total=total,
        members=tuple(
            Member(
                participant=participant,
                attempt=attempt,
                samples=claim.samples,
                digest=claim.digest,
                signature=str(claim.signed["signature"]),
                seeds=claim.boxes,
                epsilon=claim.epsilon,
                task=claim.signed["task"],
            )
            for (participant, attempt), claim in claims
        ),
    )
