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

from fedtrain.aggregation.acceptance import CandidateStates, rejected
from fedtrain.aggregation.copying import copied
from fedtrain.aggregation.current import open_base
from fedtrain.aggregation.engine import strategy_of, taken_in
from fedtrain.aggregation.fold import Fold, ServerStep
from fedtrain.aggregation.hashing import RunningTiles, digest_of
from fedtrain.aggregation.inspection import Intake
from fedtrain.aggregation.log import Stopwatch, say
from fedtrain.aggregation.manifests import manifest_of
from fedtrain.aggregation.parts import Parts
from fedtrain.aggregation.peers import SingleShard
from fedtrain.aggregation.record import ReportBuilder
from fedtrain.aggregation.report import Claim, PassReport, Refusal, merged
from fedtrain.aggregation.round import PIECE, AggregationRound, Folded
from fedtrain.aggregation.server import ServerState
from fedtrain.aggregation.units import Unit, carried
from fedtrain.aggregation.updates import Bench, UnitReading, Update
from fedtrain.aggregation.verdicts import Verdicts, VerdictsError
from fedtrain.aggregation.weighting import MemberFacts, weighting
from fedtrain.contract import (
    OPENING_LABEL,
    SCHEMA_FILE,
    SET_FILE,
    SUM_FILE,
    AggregateTask,
    parted_digest,
)
from fedtrain.errors import TryAgain
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import Array
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import TensorFile, bytes_of, open_regular, read_text
from fedtrain.identity.statements import seeds_digest
from fedtrain.sealing import fixedpoint
from fedtrain.sealing.gathered import UpdateSet
from fedtrain.sealing.gathered import digest_of as set_digest

TOLERANCE = 1.001
"""Factor by which rounding may lengthen the mean update beyond the norm bound."""


@dataclass(slots=True)
class OpenedReading(UnitReading):
    """Reads one range of the sealed sum and of the key holders' openings; yields the mean update.

    sources: the file of the sealed sum, then the files of the key holders' openings. scale: the
    factor that converts the integers of the opened sum to the mean update.
    """

    sources: Sequence[Update] = ()
    scale: float = 1.0

    def __post_init__(self) -> None:
        self._tiles = [[RunningTiles(self.record.algorithm)] for _ in self.sources]
        self._squares = [0.0]

    def values(
        self, start: int, stop: int, stack: Array | None = None
    ) -> Iterator[tuple[int, Array]]:
        (carrier,), count = self.unit.tensor.carriers, stop - start
        total = self.bench.array("total", count, np.uint32)
        for position, source in enumerate(self.sources):
            part = self.bench.array("opening", count, np.uint32) if position else total
            source.read(carrier, start, part)
            source.fetch(carrier, stop, min(self.unit.stop, stop + count))
            self._tiles[position][0].update(bytes_of(part))
            if position:
                np.subtract(total, part, out=total)
        mean = self.bench.array("mean", count)
        np.copyto(mean, total.view(np.int32), casting="unsafe")
        np.multiply(mean, np.float32(self.scale), out=mean)
        self._squares[0] += fixedpoint.squares_of(mean)
        if self.sample is not None:
            np.copyto(self.sample[0], mean[: self.sample.shape[1]])
        yield 0, mean

    def leave_hashes(self) -> None:
        name = self.unit.tensor.spec.name
        for position, (running,) in enumerate(self._tiles):
            self.record.hashed(str(position), name, self.unit.start, running.finish())

    def forget(self) -> None:
        for source in self.sources:
            for carrier in self.unit.tensor.carriers:
                source.forget(carrier, self.unit.start, self.unit.stop)


class OpenedFold(Fold):
    """Makes the next global model from the mean of the sealed updates, as from a single update."""

    sources: Sequence[Update] = ()
    scale: float = 1.0

    def _reading(self, unit: Unit, bench: Bench) -> UnitReading:
        return OpenedReading(
            unit, self.updates, bench, self.record, sources=self.sources, scale=self.scale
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
    bound, parties = float(task.sealing["bound"]), int(task.sealing["parties"])
    strategy = strategy_of(task)
    with ExitStack() as opened:
        base = open_base(task, root, opened)
        text, found = _set_of(task, root)
        schema = fixedpoint.schema_of(base.schema)
        sources = _sources(task, root, threads, schema, set_digest(text, task.model.digest), opened)
        sources = dataclasses.replace(sources, digests=[found.total, *sources.digests])
        model_digest, state_digest = parted_digest(task.model.digest)
        folder = root / task.model.path
        state = opened.enter_context(ServerState(folder, strategy.slots, state_digest))
        state.check(base.schema.tensors)
        this = AggregationRound(
            task=dataclasses.replace(task, norm_bound=None),
            strategy=strategy,
            schema=base.schema,
            tensors=carried(base.schema, None),
            base=base.file,
            base_digest=model_digest,
            state=state,
            updates={0: sources.files[0]},
            threads=threads,
            peers=SingleShard(task, root),
        )
        scale, refused = bound * parties / (fixedpoint.ONE * len(found.members)), ""
        with this.peers.publication() as new:
            folded = _folded(this, sources, schema, scale, new.path)
            norm = math.sqrt(folded.squares[0])
            say(f"the opened mean has norm {norm:.3g}, and strategy.normBound is {bound:g}")
            if norm > TOLERANCE * bound:
                refused = (
                    f"the mean has norm {norm:.3g}, the bound is {bound:.3g}: a participant did "
                    "not shorten its update"
                )
                say(f"SumOutOfBound: {refused}")
                folded = _folded(this, sources, schema, 0.0, new.path)
            folded = dataclasses.replace(_with_members(folded, found, refused), mean_norm=norm)
            files = {SCHEMA_FILE: base.schema_text, **base.files}
            return new.commit(manifest_of(task, base, folded).to_json(), files)


def _set_of(task: AggregateTask, root: Path) -> tuple[str, UpdateSet]:
    assert task.sealing is not None, "asked only for sealed updates"
    folder = task.sealing["gathered"]
    try:
        text = read_text(root / folder / SET_FILE)
        return text, UpdateSet.from_json(text)
    except ValueError as error:
        raise TryAgain("SetUnreadable", f"{folder}: {error}") from error


def _sources(
    task: AggregateTask, root: Path, threads: int, schema: Schema, digest: str, opened: ExitStack
) -> Sources:
    """Open the files of the sealed sum and of the key holders' openings.

    digest: digest of set.json, the list of the updates whose sum the key holders opened. Raises
    VerdictsError if the opening of a key holder cannot be used.
    """
    assert task.sealing is not None, "asked only for sealed updates"
    holders = tuple(sorted((str(name), int(n)) for name, n in task.sealing["openings"]))
    intake = Intake(
        root=root,
        training=task.uid,
        round=task.round,
        base=digest,
        tensors=carried(schema, None),
        roster=task.roster,
        label=OPENING_LABEL,
    )
    asked = dataclasses.replace(task, candidates=holders)
    standing, openings = taken_in(asked, intake, threads, SingleShard(task, root), opened)
    if standing.refusals:
        raise _invalid(holders, standing.refusals.values())
    path = root / task.sealing["gathered"] / SUM_FILE
    with TensorFile.open(path) as file:
        begin = file.data_begin
        offsets = tuple(begin + file.tensors[spec.name].begin for spec in schema.tensors)
    total = open_regular(path)
    opened.callback(os.close, total)
    return Sources(
        files=[Update(0, total, offsets), *(openings[n] for n in standing.members)],
        digests=[standing.claims[n].digest for n in standing.members],
        holders=holders,
    )


def _folded(
    this: AggregationRound, sources: Sources, schema: Schema, scale: float, folder: Path
) -> Folded:
    """Make the next model from the mean update. Raises VerdictsError if an opening is corrupt."""
    specs, algorithm = this.schema.tensors, algorithm_of(this.base_digest)
    with Parts(folder, specs, this.strategy.slots, 0, 1, algorithm) as parts:
        server = ServerStep(
            strategy=this.strategy,
            precision=this.task.precision,
            base=this.base,
            state=this.state,
            model_file=parts.model,
            state_file=parts.state,
        )
        known = MemberFacts(weights=[1.0], lengths=[0.0], measured=None)
        fold = OpenedFold(
            this.tensors,
            list(this.updates.values()),
            ReportBuilder(algorithm),
            piece=PIECE,
            weighting=weighting(this.task, this.strategy, this.schema, known),
            server=server,
        )
        fold.sources, fold.scale = sources.files, scale
        watch = Stopwatch()
        reports = [fold.run(this.threads)]
        if frozen := [spec for spec in specs if spec.kind == "frozen"]:
            reports.append(copied(frozen, this.base, parts.model, algorithm))
        report = merged(reports)
        _check(sources, schema, algorithm, report)
        hashes = {**report.hashes, **parts.hashes()}
        report = dataclasses.replace(report, hashes=hashes)
        this.check_base(report)
        say(f"opened the sum with {this.strategy.name}: {watch.seconds:.1f} s")
        written = PassReport(written=parts.finish())
        return this.folded(
            CandidateStates(candidates=(), claims={}, refusals={}), [1.0], report, written
        )


def _check(sources: Sources, schema: Schema, algorithm: str, report: PassReport) -> None:
    """Raise TryAgain if the sealed sum's digest is wrong, VerdictsError if an opening's is."""
    tensors = [(spec.name, spec.dtype, spec.shape) for spec in schema.tensors]
    found = [
        digest_of(algorithm, tensors, report.hashes[str(n)]) for n in range(len(sources.files))
    ]
    if found[0] != sources.digests[0]:
        sentence = f"the sum has the digest {found[0]}, and its set names {sources.digests[0]}"
        raise TryAgain("SumCorrupt", sentence)
    wrong = [
        Refusal(
            candidate=number,
            reason="DigestMismatch",
            sentence=f"the opening's digest is {digest}, not {sources.digests[number + 1]}",
        )
        for number, digest in enumerate(found[1:])
        if digest != sources.digests[number + 1]
    ]
    if wrong:
        raise _invalid(sources.holders, wrong)


def _invalid(holders: Sequence[tuple[str, int]], refusals: Iterable[Refusal]) -> VerdictsError:
    """The error for openings that cannot be used; the operator then asks for new openings."""
    out = {refusal.candidate: refusal for refusal in refusals}
    standing = CandidateStates(candidates=tuple(holders), claims={}, refusals=out)
    verdicts = Verdicts(candidates=holders, accepted=(), rejected=rejected(standing))
    names = ", ".join(holders[number][0] for number in sorted(out))
    sentence = f"the openings of {names} cannot be used; the operator asks for new ones"
    return VerdictsError("OpeningInvalid", sentence, verdicts.result({}, ()))


def _with_members(folded: Folded, found: UpdateSet, refused: str) -> Folded:
    """List the summed updates in the result: refused if `refused` gives a reason, else accepted."""
    candidates = tuple((member.participant, member.attempt) for member in found.members)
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
    standing = CandidateStates(candidates=candidates, claims=claims, refusals={})
    if refused:
        out = [Refusal(candidate=n, reason="SumOutOfBound", sentence=refused) for n in claims]
        standing = standing.without(out)
    count = len(standing.members)
    return dataclasses.replace(
        folded,
        standing=standing,
        weights=[1 / count] * count if count else [],
        squares=[0.0] * count,
        cosines=[None] * count,
    )
