"""Removes the masks from the sum of sealed updates, and makes the next global model from the mean.

The fold reads the sum of sealed updates and the key holders' openings (their parts of the sum of
all masks) once, in pieces. The strategy gets the mean of the sealed updates as if it were the only
update of the round.
"""

import dataclasses
import math
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from fedtrain.aggregation.engine import load_strategy, validate_updates
from fedtrain.aggregation.manifest_builder import build_manifest
from fedtrain.aggregation.pass_report import Claim, PassReport, Rejection, merge_reports
from fedtrain.aggregation.reduce.frozen import copy_frozen
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.stream import ReducePass, ServerStep
from fedtrain.aggregation.reduce.update_reader import BufferPool, UnitReader, Update
from fedtrain.aggregation.reduce.weighting import WeightingInputs, compute_weighting
from fedtrain.aggregation.round import PIECE, AggregationRound, RoundResult
from fedtrain.aggregation.sharding.peers import SingleShard
from fedtrain.aggregation.storage.reader import open_global_model
from fedtrain.aggregation.storage.strategy_state import StrategyState
from fedtrain.aggregation.storage.tile_hashes import TileHasher, digest_from_tiles
from fedtrain.aggregation.storage.writer import ModelWriter
from fedtrain.aggregation.validate.acceptance import Candidates, list_rejected
from fedtrain.aggregation.validate.headers import Requirements
from fedtrain.aggregation.validate.verdicts import Verdicts, VerdictsError
from fedtrain.aggregation.work_units import Unit, plan_encoding
from fedtrain.common.job_log import Stopwatch, log
from fedtrain.contract import (
    OPENING_LABEL,
    SCHEMA_FILE,
    SET_FILE,
    SUM_FILE,
    AggregateTask,
    split_digest,
)
from fedtrain.errors import TryAgain
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import Array
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import TensorFile, bytes_of, open_regular, read_text
from fedtrain.identity.statements import seeds_digest
from fedtrain.sealing import fixed_point
from fedtrain.sealing.update_set import UpdateSet
from fedtrain.sealing.update_set import digest_update_set as set_digest

TOLERANCE = 1.001
"""Factor by which rounding may lengthen the mean update beyond the norm bound."""


@dataclass(slots=True)
class UnmaskingReader(UnitReader):
    """Reads one range of the sealed sum and of the key holders' openings; yields the mean update.

    sources: the file of the sealed sum, then the files of the key holders' openings. scale: the
    factor that converts the integers of the opened sum to the mean update.
    """

    sources: Sequence[Update] = ()
    scale: float = 1.0

    def __post_init__(self) -> None:
        self._hashers = [[TileHasher(self.findings.algorithm)] for _ in self.sources]
        self._squares = [0.0]

    def read_values(
        self, start: int, stop: int, stack: Array | None = None
    ) -> Iterator[tuple[int, Array]]:
        (carrier,), count = self.unit.tensor.parts, stop - start
        total = self.buffers.array("total", count, np.uint32)
        for position, source in enumerate(self.sources):
            part = self.buffers.array("opening", count, np.uint32) if position else total
            source.read(carrier, start, part)
            source.prefetch(carrier, stop, min(self.unit.stop, stop + count))
            self._hashers[position][0].update(bytes_of(part))
            if position:
                np.subtract(total, part, out=total)
        mean = self.buffers.array("mean", count)
        np.copyto(mean, total.view(np.int32), casting="unsafe")
        np.multiply(mean, np.float32(self.scale), out=mean)
        self._squares[0] += fixed_point.sum_squares(mean)
        if self.sample is not None:
            np.copyto(self.sample[0], mean[: self.sample.shape[1]])
        yield 0, mean

    def record_hashes(self) -> None:
        name = self.unit.tensor.spec.name
        for position, (running,) in enumerate(self._hashers):
            self.findings.add_hashes(str(position), name, self.unit.start, running.finish())

    def evict(self) -> None:
        for source in self.sources:
            for carrier in self.unit.tensor.parts:
                source.evict(carrier, self.unit.start, self.unit.stop)


class UnmaskingPass(ReducePass):
    """Makes the next global model from the mean of the sealed updates, as from a single update."""

    sources: Sequence[Update] = ()
    scale: float = 1.0

    def _make_reader(self, unit: Unit, buffers: BufferPool) -> UnitReader:
        return UnmaskingReader(
            unit, self.updates, buffers, self.findings, sources=self.sources, scale=self.scale
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Sources:
    """The files that unsealing reads: first the sealed sum, then the file of each key holder.

    holders: the key holder and the attempt that wrote each file after the first.
    """

    files: Sequence[Update]
    digests: Sequence[str]
    holders: Sequence[tuple[str, int]]


def publish(task: AggregateTask, root: Path, threads: int) -> str:
    """Publish the next global model, and return its manifest.

    If the mean update is longer than the norm bound, a participant did not shorten its update. The
    aggregator cannot tell which sealed update is too long, so it refuses all updates, and gives the
    strategy a mean of zero. Raises VerdictsError if an opening is invalid, OSError if the exchange
    volume fails, and another FedtrainError for other faults.
    """
    assert task.sealing is not None, "asked only for sealed updates"
    bound, parties = task.sealing["bound"], task.sealing["parties"]
    strategy = load_strategy(task)
    with ExitStack() as opened:
        base = open_global_model(task, root, opened)
        text, found = _read_update_set(task, root)
        schema = fixed_point.sealed_schema(base.schema)
        sources = _open_sources(
            task, root, threads, schema, set_digest(text, task.model.digest), opened
        )
        sources = dataclasses.replace(sources, digests=[found.total, *sources.digests])
        model_digest, state_digest = split_digest(task.model.digest)
        folder = root / task.model.path
        state = opened.enter_context(StrategyState(folder, strategy.slots, state_digest))
        state.check(base.schema.tensors)
        aggregation = AggregationRound(
            task=dataclasses.replace(task, norm_bound=None),
            strategy=strategy,
            schema=base.schema,
            tensors=plan_encoding(base.schema, None),
            base=base.file,
            base_digest=model_digest,
            state=state,
            updates={0: sources.files[0]},
            threads=threads,
            peers=SingleShard(task, root),
        )
        scale, problem = bound * parties / (fixed_point.ONE * len(found.members)), ""
        with aggregation.peers.publication() as new:
            result = _unmask_and_reduce(aggregation, sources, schema, scale, new.path)
            norm = math.sqrt(result.squares[0])
            log(f"the opened mean has norm {norm:.3g}, and strategy.normBound is {bound:g}")
            if norm > TOLERANCE * bound:
                problem = (
                    f"the mean has norm {norm:.3g}, the bound is {bound:.3g}: a participant did "
                    "not shorten its update"
                )
                log(f"SumOutOfBound: {problem}")
                result = _unmask_and_reduce(aggregation, sources, schema, 0.0, new.path)
            result = dataclasses.replace(_add_members(result, found, problem), mean_norm=norm)
            files = {SCHEMA_FILE: base.schema_text, **base.files}
            return new.commit(build_manifest(task, base, result).to_json(), files)


def _read_update_set(task: AggregateTask, root: Path) -> tuple[str, UpdateSet]:
    assert task.sealing is not None, "asked only for sealed updates"
    folder = task.sealing["gathered"]
    try:
        text = read_text(root / folder / SET_FILE)
        return text, UpdateSet.from_json(text)
    except ValueError as error:
        raise TryAgain("SetUnreadable", f"{folder}: {error}") from error


def _open_sources(
    task: AggregateTask, root: Path, threads: int, schema: Schema, digest: str, opened: ExitStack
) -> Sources:
    """Open the files of the sealed sum and of the key holders' openings.

    digest: digest of set.json, the list of the updates whose sum the key holders opened. Raises
    VerdictsError if the opening of a key holder cannot be used.
    """
    assert task.sealing is not None, "asked only for sealed updates"
    holders = tuple(sorted((name, n) for name, n in task.sealing["openings"]))
    required = Requirements(
        root=root,
        training=task.uid,
        round=task.round,
        base=digest,
        tensors=plan_encoding(schema, None),
        roster=task.roster,
        label=OPENING_LABEL,
    )
    asked = dataclasses.replace(task, candidates=holders)
    candidates, openings = validate_updates(
        asked, required, threads, SingleShard(task, root), opened
    )
    if candidates.rejections:
        raise _invalid_openings_error(holders, candidates.rejections.values())
    path = root / task.sealing["gathered"] / SUM_FILE
    with TensorFile.open(path) as file:
        begin = file.data_begin
        offsets = tuple(begin + file.tensors[spec.name].begin for spec in schema.tensors)
    total = open_regular(path)
    opened.callback(os.close, total)
    return Sources(
        files=[Update(0, total, offsets), *(openings[n] for n in candidates.accepted_numbers)],
        digests=[candidates.claims[n].digest for n in candidates.accepted_numbers],
        holders=holders,
    )


def _unmask_and_reduce(
    aggregation: AggregationRound, sources: Sources, schema: Schema, scale: float, folder: Path
) -> RoundResult:
    """Make the next model from the mean update. Raises VerdictsError if an opening is corrupt."""
    specs, algorithm = aggregation.schema.tensors, algorithm_of(aggregation.base_digest)
    with ModelWriter(folder, specs, aggregation.strategy.slots, 0, 1, algorithm) as parts:
        server = ServerStep(
            strategy=aggregation.strategy,
            precision=aggregation.task.precision,
            base=aggregation.base,
            state=aggregation.state,
            model_file=parts.model,
            state_file=parts.state,
        )
        known = WeightingInputs(weights=[1.0], lengths=[0.0], measured=None)
        fold = UnmaskingPass(
            aggregation.tensors,
            list(aggregation.updates.values()),
            ReportBuilder(algorithm),
            piece=PIECE,
            weighting=compute_weighting(
                aggregation.task, aggregation.strategy, aggregation.schema, known
            ),
            server=server,
        )
        fold.sources, fold.scale = sources.files, scale
        stopwatch = Stopwatch()
        reports = [fold.run(aggregation.threads)]
        if frozen := [spec for spec in specs if spec.kind == "frozen"]:
            reports.append(copy_frozen(frozen, aggregation.base, parts.model, algorithm))
        report = merge_reports(reports)
        _check_digests(sources, schema, algorithm, report)
        hashes = {**report.hashes, **parts.hashes()}
        report = dataclasses.replace(report, hashes=hashes)
        aggregation.check_base(report)
        log(f"opened the sum with {aggregation.strategy.name}: {stopwatch.seconds:.1f} s")
        written = PassReport(written=parts.finish())
        return aggregation.build_result(
            Candidates(attempts=(), claims={}, rejections={}), [1.0], report, written
        )


def _check_digests(sources: Sources, schema: Schema, algorithm: str, report: PassReport) -> None:
    """Raise TryAgain if the sealed sum's digest is wrong, VerdictsError if an opening's is."""
    tensors = [(spec.name, spec.dtype, spec.shape) for spec in schema.tensors]
    found = [
        digest_from_tiles(algorithm, tensors, report.hashes[str(n)])
        for n in range(len(sources.files))
    ]
    if found[0] != sources.digests[0]:
        message = f"the sum has the digest {found[0]}, and its set names {sources.digests[0]}"
        raise TryAgain("SumCorrupt", message)
    wrong = [
        Rejection(
            candidate=number,
            reason="DigestMismatch",
            sentence=f"the opening's digest is {digest}, not {sources.digests[number + 1]}",
        )
        for number, digest in enumerate(found[1:])
        if digest != sources.digests[number + 1]
    ]
    if wrong:
        raise _invalid_openings_error(sources.holders, wrong)


def _invalid_openings_error(
    holders: Sequence[tuple[str, int]], rejections: Iterable[Rejection]
) -> VerdictsError:
    """The error for openings that cannot be used; the operator then asks for new openings."""
    out = {rejection.candidate: rejection for rejection in rejections}
    candidates = Candidates(attempts=tuple(holders), claims={}, rejections=out)
    verdicts = Verdicts(candidates=holders, accepted=(), rejected=list_rejected(candidates))
    names = ", ".join(holders[number][0] for number in sorted(out))
    message = f"the openings of {names} cannot be used; the operator asks for new ones"
    return VerdictsError("OpeningInvalid", message, verdicts.to_result({}, ()))


def _add_members(result: RoundResult, found: UpdateSet, problem: str) -> RoundResult:
    """List the summed updates in the result: refused if `problem` gives a reason, else accepted."""
    attempts = tuple((member.participant, member.attempt) for member in found.members)
    claims = {
        number: Claim(
            candidate=number,
            samples=member.samples,
            digest=member.digest,
            size=0,
            epsilon=member.epsilon,
            signed={
                "seeds": seeds_digest(member.seeds),
                "bound": found.bound,
                "signature": member.signature,
                "task": member.task,
            },
        )
        for number, member in enumerate(found.members)
    }
    candidates = Candidates(attempts=attempts, claims=claims, rejections={})
    if problem:
        out = [Rejection(candidate=n, reason="SumOutOfBound", sentence=problem) for n in claims]
        candidates = candidates.reject(out)
    count = len(candidates.accepted_numbers)
    return dataclasses.replace(
        result,
        candidates=candidates,
        weights=[1 / count] * count if count else [],
        squares=[0.0] * count,
        cosines=[None] * count,
    )
