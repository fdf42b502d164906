"""Secure aggregation, step 1: adds up the masked updates and publishes the sum with their list.

The sum reveals nothing until the key holders provide the sum of all masks; see `unmasking`.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import numpy as np

from fedtrain.aggregation.manifest_builder import RoundResult, build_manifest
from fedtrain.aggregation.reduce.passes import Pass
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.update_reader import BufferPool, UnitReader, Update
from fedtrain.aggregation.round import PIECE
from fedtrain.aggregation.shard_report import Rejection
from fedtrain.aggregation.sharding.peers import SingleShard
from fedtrain.aggregation.storage import prune
from fedtrain.aggregation.storage.reader import GlobalModel, open_global_model
from fedtrain.aggregation.task_options import load_strategy
from fedtrain.aggregation.update_loader import load_updates
from fedtrain.aggregation.validate import acceptance, verdicts
from fedtrain.aggregation.validate.acceptance import Candidates
from fedtrain.aggregation.validate.headers import Requirements
from fedtrain.aggregation.work_units import (
    EncodedTensor,
    Unit,
    plan_encoding,
    split_pieces,
    split_units,
)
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
from fedtrain.files.schema import describe_tensors
from fedtrain.files.tensorfile import TensorWriter
from fedtrain.sealing import fixed_point
from fedtrain.sealing.summed_updates import Member, UpdateSet


class MaskedSumPass(Pass[Unit]):
    """Adds all sealed updates modulo 2^32, and writes the sum to a file."""

    def __init__(
        self,
        tensors: Sequence[EncodedTensor],
        updates: Sequence[Update],
        findings: ReportBuilder,
        file: TensorWriter,
    ) -> None:
        super().__init__(split_units(tensors), updates, findings)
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
    """Publish the sum and report which updates it holds. Raises like `engine.aggregate`."""
    stopwatch = Stopwatch()
    text = read_receipt(root / task.output, MANIFEST_FILE) or _publish(task, root, threads)
    manifest = Manifest.from_json(text)
    result = verdicts.summarize(task, manifest, {"seconds": round(stopwatch.seconds, 3)})
    message = f"summed {len(manifest.accepted)} of {len(task.candidates)} masked updates"
    return Message(message=message, result=result)


def _publish(task: AggregateTask, root: Path, threads: int) -> str:
    assert task.sealing is not None, "a task to gather has masked updates"
    strategy, peers = load_strategy(task), SingleShard(task, root)
    with ExitStack() as opened:
        base = open_global_model(task, root, opened)
        schema = fixed_point.sealed_schema(base.schema)
        is_shared = task.shared_noise is not None
        required = Requirements(
            task=task,
            root=root,
            base=task.model.digest,
            tensors=plan_encoding(schema, None),
            bound=None if is_shared else float(task.sealing["bound"]),
            any_bound=is_shared,
        )
        candidates, updates = load_updates(required, task.candidates, threads, peers, opened)
        candidates = acceptance.reject_and_log(candidates, _find_odd_bounds(candidates))
        prune.remove_unfinished((root / task.output).parent, GATHERED_LABEL)
        with Publication(root / task.output, MANIFEST_FILE, GATHERED_LABEL) as new:
            path = new.path / SUM_FILE
            with TensorWriter(path, schema.layout(), algorithm=base.algorithm) as file:
                while True:
                    acceptance.check_quorum(task, strategy, candidates)
                    files = [updates[claim.candidate] for claim in candidates.accepted]
                    if not (invalid := _sum_once(required, candidates, files, file, threads)):
                        break
                    candidates = acceptance.reject_and_log(candidates, invalid)
                total = file.digest()
            result = RoundResult(candidates=candidates, model_digest=total, size=file.size)
            manifest = build_manifest(task, base, result.with_sealed(candidates))
            update_set = _build_update_set(task, base, candidates, total)
            texts = {SCHEMA_FILE: schema.to_json(), SET_FILE: update_set.to_json()}
            return new.commit(manifest.to_json(), texts)


def _find_odd_bounds(candidates: Candidates) -> list[Rejection]:
    """The updates without the bound that most have signed, whose integers have another unit."""
    bounds = {claim.candidate: claim.signed["bound"] for claim in candidates.accepted}
    counts = Counter(bound for bound in bounds.values() if bound is not None)
    usual = max(counts, key=counts.__getitem__, default=None)
    return [
        Rejection(
            candidate=number,
            reason="BoundMismatch",
            sentence=f"the update was masked for the bound {bound}, not for {usual}",
        )
        for number, bound in bounds.items()
        if bound is None or bound != usual
    ]


def _sum_once(
    required: Requirements,
    candidates: Candidates,
    updates: Sequence[Update],
    file: TensorWriter,
    threads: int,
) -> list[Rejection]:
    """Write the sum to `file`, and return the invalid updates. If there are any, it is useless."""
    stopwatch, algorithm = Stopwatch(), algorithm_of(required.base)
    report = MaskedSumPass(required.tensors, updates, ReportBuilder(algorithm), file).run(threads)
    tensors = describe_tensors(tensor.spec for tensor in required.tensors)
    invalid = acceptance.find_invalid(candidates, report, algorithm, lambda _: tensors)
    if not invalid:
        log(f"summed {len(updates)} masked updates: {stopwatch.format_rate(candidates.size)}")
    return invalid


def _build_update_set(
    task: AggregateTask, base: GlobalModel, candidates: Candidates, total: str
) -> UpdateSet:
    assert task.roster is not None, "masked updates are signed"
    claims = [(candidates.attempts[claim.candidate], claim) for claim in candidates.accepted]
    return UpdateSet(
        training=task.uid,
        round=task.round,
        base=base.manifest.digest,
        roster=task.roster,
        bound=float(candidates.accepted[0].signed["bound"]),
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
