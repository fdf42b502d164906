"""Adds up a round's sealed (masked) updates, and publishes the sum with a list of these updates.

The sum of sealed updates is useless until the key holders compute the sum of all masks, which the
aggregator then subtracts.
"""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import numpy as np

from fedtrain.aggregation.engine import load_strategy, validate_updates
from fedtrain.aggregation.manifest_builder import build_manifest
from fedtrain.aggregation.reduce.passes import UnitPass
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.update_reader import BufferPool, UnitReader, Update
from fedtrain.aggregation.round import PIECE, AggregationRound, RoundResult
from fedtrain.aggregation.sharding.peers import SingleShard
from fedtrain.aggregation.storage import prune
from fedtrain.aggregation.storage.reader import GlobalModel, open_global_model
from fedtrain.aggregation.storage.strategy_state import StrategyState
from fedtrain.aggregation.validate.acceptance import Candidates, compute_weights
from fedtrain.aggregation.validate.headers import Requirements
from fedtrain.aggregation.validate.verdicts import Verdicts
from fedtrain.aggregation.work_units import EncodedTensor, Unit, plan_encoding, split_pieces
from fedtrain.common.job_log import Stopwatch, log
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
from fedtrain.files.publication import Publication, read_receipt
from fedtrain.files.tensorfile import TensorWriter
from fedtrain.sealing import fixed_point
from fedtrain.sealing.update_set import Member, UpdateSet


class MaskedSumPass(UnitPass):
    """Adds all sealed updates modulo 2^32, and writes the sum to a file."""

    def __init__(
        self,
        tensors: Sequence[EncodedTensor],
        updates: Sequence[Update],
        findings: ReportBuilder,
        file: TensorWriter,
    ) -> None:
        super().__init__(tensors, updates, findings)
        self._file = file

    def process(self, number: int, unit: Unit, buffers: BufferPool) -> None:
        reader = UnitReader(unit, self.updates, buffers, self.findings)
        for start, stop in split_pieces(unit, PIECE):
            if self.interrupted:
                return
            total = buffers.array("total", stop - start, np.uint32)
            for position, value in reader.read_values(start, stop):
                if position == 0:
                    np.copyto(total, value.view(np.uint32))
                else:
                    np.add(total, value.view(np.uint32), out=total)
            if not self.findings.has_rejections:
                self._file.write(unit.tensor.spec.name, start, total.view(np.int32))
        reader.record_hashes()
        reader.evict()


def sum_masked_updates(task: AggregateTask, root: Path, threads: int) -> Message:
    """Publish the sum of the sealed updates of `task`, and report which updates are in the sum.

    Raises VerdictsError if too few updates are valid, OSError if the exchange volume fails, and
    another FedtrainError for other faults.
    """
    stopwatch = Stopwatch()
    text = read_receipt(root / task.output, MANIFEST_FILE) or _publish(task, root, threads)
    manifest = Manifest.from_json(text)
    verdicts = Verdicts(
        candidates=task.candidates, accepted=manifest.accepted, rejected=manifest.rejected
    )
    measured = {
        "digest": manifest.digest,
        "bytes": manifest.counters["bytes"],
        "seconds": round(stopwatch.seconds, 3),
    }
    message = f"{len(manifest.accepted)} of {len(task.candidates)} sealed updates were added up"
    return Message(message=message, result=verdicts.to_result(measured, task.missing))


def _publish(task: AggregateTask, root: Path, threads: int) -> str:
    assert task.sealing is not None, "a task to gather has sealed updates"
    strategy, peers = load_strategy(task), SingleShard(task, root)
    with ExitStack() as opened:
        base = open_global_model(task, root, opened)
        schema = fixed_point.sealed_schema(base.schema)
        tensors = plan_encoding(schema, None)
        required = Requirements(
            root=root,
            training=task.uid,
            round=task.round,
            base=task.model.digest,
            tensors=tensors,
            roster=task.roster,
            bound=task.sealing["bound"],
            has_budget=task.budget is not None,
        )
        candidates, updates = validate_updates(task, required, threads, peers, opened)
        aggregation = AggregationRound(
            task=task,
            strategy=strategy,
            schema=schema,
            tensors=tensors,
            base=base.file,
            base_digest=task.model.digest,
            state=opened.enter_context(StrategyState(root / task.model.path, {}, None)),
            updates=updates,
            threads=threads,
            peers=peers,
        )
        prune.remove_unfinished((root / task.output).parent, GATHERED_LABEL)
        with Publication(root / task.output, MANIFEST_FILE, GATHERED_LABEL) as new:
            layout, algorithm = schema.layout(), algorithm_of(task.model.digest)
            with TensorWriter(new.path / SUM_FILE, layout, algorithm=algorithm) as file:
                candidates = _sum_updates(aggregation, candidates, file)
                total, size = file.digest(), file.size
            result = _build_result(candidates, total, size)
            files = {
                SCHEMA_FILE: schema.to_json(),
                SET_FILE: _build_update_set(task, base, candidates, total).to_json(),
            }
            return new.commit(build_manifest(task, base, result).to_json(), files)


def _sum_updates(
    aggregation: AggregationRound, candidates: Candidates, file: TensorWriter
) -> Candidates:
    """Add up the sealed updates; if some prove to be invalid, add up the other updates again."""
    while True:
        candidates, _ = compute_weights(aggregation.task, candidates)
        aggregation.check_quorum(candidates)
        stopwatch, members = (
            Stopwatch(),
            [aggregation.updates[number] for number in candidates.accepted_numbers],
        )
        findings = ReportBuilder(algorithm_of(aggregation.task.model.digest))
        report = MaskedSumPass(aggregation.tensors, members, findings, file).run(
            aggregation.threads
        )
        if out := aggregation.find_invalid(report, candidates):
            candidates = aggregation.reject(candidates, out)
            continue
        read = sum(candidates.claims[number].size for number in candidates.accepted_numbers)
        log(f"added {len(members)} sealed updates: {stopwatch.format_rate(read)}")
        return candidates


def _build_result(candidates: Candidates, total: str, size: int) -> RoundResult:
    count = len(candidates.accepted_numbers)
    return RoundResult(
        candidates=candidates,
        weights=[1 / count] * count,
        squares=[0.0] * count,
        cosines=[None] * count,
        model_digest=total,
        state_digest=None,
        size=size,
        indexes={},
    )


def _build_update_set(
    task: AggregateTask, base: GlobalModel, candidates: Candidates, total: str
) -> UpdateSet:
    assert task.roster is not None, "sealed updates are signed"
    assert task.sealing is not None, "a task to gather has sealed updates"
    claims = [(candidates.attempts[n], candidates.claims[n]) for n in candidates.accepted_numbers]
    return UpdateSet(
        training=task.uid,
        round=task.round,
        base=base.manifest.digest,
        roster=task.roster,
        bound=task.sealing["bound"],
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
