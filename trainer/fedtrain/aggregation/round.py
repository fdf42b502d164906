"""Sums the updates of one round, and starts again without the updates that prove to be invalid."""

import dataclasses
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedtrain.aggregation import lowrank
from fedtrain.aggregation.acceptance import CandidateStates, accepted, rejected, weighed
from fedtrain.aggregation.copying import copied
from fedtrain.aggregation.fold import Fold, OpenModel, ServerStep, Weighting
from fedtrain.aggregation.hashing import digest_of
from fedtrain.aggregation.log import Stopwatch, say
from fedtrain.aggregation.measuring import Measuring
from fedtrain.aggregation.pairing import Factors, Products, Residuals
from fedtrain.aggregation.parts import Parts
from fedtrain.aggregation.peers import Peers
from fedtrain.aggregation.record import ReportBuilder
from fedtrain.aggregation.report import PassReport, Refusal, merged
from fedtrain.aggregation.server import ServerState, described
from fedtrain.aggregation.units import Carried, carried
from fedtrain.aggregation.updates import Update
from fedtrain.aggregation.verdicts import Verdicts, VerdictsError
from fedtrain.aggregation.weighting import MemberFacts, cosines, must_measure, squares, weighting
from fedtrain.contract import MODEL_FILE, SERVER_FILE, AggregateTask
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files.codecs import Codec
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import TensorInfo, plan
from fedtrain.files.modelfiles import INDEX_SUFFIX, index_text, shard_name
from fedtrain.files.pairs import Pair, narrowed, pairs
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.strategies import Needs, Strategy

PIECE = 256 * 1024
"""Number of a tensor's elements that a thread reads, checks and sums at a time: a piece.

Pieces are large enough that threads seldom wait for the GIL. Pieces are small enough to stay in the
processor's caches while they are hashed, checked and summed.
"""

STACK_BYTES = 32 * 1024 * 1024
"""Memory limit for all threads together if a strategy, like Median, needs all updates at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Folded:
    """The result of a completed round: the accepted updates, and the written files.

    squares: the sum of squares of each update's parameters. cosines: the cosine between each update
    and the combined update, see `weighting.cosines`. residual: the relative error of the new
    model's LoRA adapters, see `lowrank.relative`, or None if it was not measured. mean_norm: the L2
    norm of the opened mean, or None if the updates are not sealed.
    """

    standing: CandidateStates
    weights: Sequence[float]
    squares: Sequence[float]
    cosines: Sequence[float | None]
    model_digest: str
    state_digest: str | None
    size: int
    indexes: Mapping[str, str]
    residual: float | None = None
    mean_norm: float | None = None


@dataclass(slots=True, kw_only=True)
class AggregationRound:
    """The aggregation of one round, from open updates to new files. base_digest: digest of the
    current model.
    """

    task: AggregateTask
    strategy: Strategy
    codec: Codec | None = None
    schema: Schema
    tensors: tuple[Carried, ...]
    base: OpenModel
    base_digest: str
    state: ServerState
    updates: Mapping[int, Update]
    threads: int
    peers: Peers
    passes: int = 1

    def enough(self, standing: CandidateStates) -> None:
        """Raise VerdictsError (TooFewAccepted) if too few updates are left."""
        needed = max(self.task.minimum, self.strategy.minimum, 1)
        count = len(standing.members)
        if count < needed:
            verdicts = Verdicts(
                candidates=self.task.candidates,
                accepted=accepted(standing, [0.0] * count, [0.0] * count, [None] * count),
                rejected=rejected(standing),
            )
            sentence = f"{count} updates were accepted, {needed} are needed"
            if self.strategy.minimum > self.task.minimum:
                sentence += f" by {self.strategy.name}"
            raise VerdictsError("TooFewAccepted", sentence, verdicts.result({}, self.task.missing))

    def run(self, standing: CandidateStates, folder: Path) -> Folded:
        """Sum the valid updates into new files in `folder`.

        Raises VerdictsError if too few updates are left.
        """
        index, count = self.peers.index, self.peers.count
        specs = self._specs(index)
        names = {spec.name for spec in specs}
        owned = tuple(tensor for tensor in self.tensors if tensor.spec.name in names)
        with Parts(folder, specs, self.strategy.slots, index, count, self._algorithm) as parts:
            while True:
                standing, weights = weighed(self.task, standing)
                self.enough(standing)
                measured: PassReport | None = None
                if must_measure(self.task, self.strategy):
                    measured = self._measure(owned, standing)
                    if out := self.unsound(measured, standing):
                        standing = self.without(standing, out)
                        continue
                plan = self._weighting(standing, weights, measured)
                factors = self._factors(standing, weights, parts)
                report = self._fold(owned, standing, plan, parts, factors)
                if out := self.unsound(report, standing):
                    standing = self.without(standing, out)
                    continue
                self.check_base(report)
                residuals = self._residuals(factors)
                told = PassReport(residuals=residuals, written=parts.finish())
                written = merged(self._share(told))
                return self.folded(standing, weights, report, written)

    def _measure(self, owned: Sequence[Carried], standing: CandidateStates) -> PassReport:
        watch = Stopwatch()
        measuring = Measuring(
            owned,
            [self.updates[number] for number in standing.members],
            ReportBuilder(self._algorithm, apart=self.peers.count > 1),
            piece=PIECE,
            products=Needs.PRODUCTS in self.strategy.needs,
            state=self.state,
            center=self.strategy.center,
        )
        report = merged(self._share(measuring.run(self.threads)))
        say(f"measured {len(standing.members)} updates: {watch.rate(_bytes(standing))}")
        return report

    def _fold(
        self,
        owned: Sequence[Carried],
        standing: CandidateStates,
        plan: Weighting,
        parts: Parts,
        factors: Factors,
    ) -> PassReport:
        watch = Stopwatch()
        paired = self._pairs() if self._aggregation == "Product" else ()
        apart = {spec.name for pair in paired for spec in (pair.a, pair.b)}
        server = ServerStep(
            strategy=self.strategy,
            precision=self.task.precision,
            base=self.base,
            state=self.state,
            model_file=parts.model,
            state_file=parts.state,
        )
        updates = [self.updates[number] for number in standing.members]
        fold = Fold(
            [tensor for tensor in owned if tensor.spec.name not in apart],
            updates,
            ReportBuilder(self._algorithm),
            piece=self._piece(len(updates)),
            weighting=plan,
            server=server,
        )
        reports = [fold.run(self.threads)]
        if paired:
            record = ReportBuilder(self._algorithm)
            reports.append(Products(paired, factors, record).run(self.threads))
        if frozen := [s for s in self._specs(self.peers.index) if s.kind == "frozen"]:
            reports.append(copied(frozen, self.base, parts.model, self._algorithm))
        report = merged(reports) if len(reports) > 1 else reports[0]
        if report.complete:
            hashes = {**report.hashes, **parts.hashes()}
            report = dataclasses.replace(report, hashes=hashes)
            name = self.strategy.name
            say(f"folded {len(updates)} updates with {name}: {watch.rate(_bytes(standing))}")
        return merged(self._share(report))

    def _factors(
        self, standing: CandidateStates, weights: Sequence[float], parts: Parts
    ) -> Factors:
        return Factors(
            schema=self.schema,
            codec=self.codec,
            base=self.base,
            updates=[self.updates[number] for number in standing.members],
            ranks=[self._rank(standing.candidates[number][0]) for number in standing.members],
            weights=weights,
            model_file=parts.model,
        )

    def _residuals(self, factors: Factors) -> Mapping[str, tuple[float, float]]:
        """Measure the errors of the new model's LoRA adapters that this process works on."""
        if self.task.adapters is None:
            return {}
        record = ReportBuilder(self._algorithm)
        return Residuals(self._pairs(), factors, record).run(self.threads).residuals

    def _residual(self, written: PassReport) -> float | None:
        """The relative error over all LoRA adapters, or None if an adapter was not measured."""
        found = pairs(self.schema)
        if not found or any(pair.a.name not in written.residuals for pair in found):
            return None
        residual = lowrank.relative([written.residuals[pair.a.name] for pair in found])
        name = f"{self._aggregation} of {len(found)} adapter pairs"
        say(f"{name}: relative error {residual:.3g}, compared with the exact weighted sum")
        return residual

    def _pairs(self) -> tuple[Pair, ...]:
        """The pairs of LoRA factors that this process works on."""
        names = {spec.name for spec in self._specs(self.peers.index)}
        return tuple(pair for pair in pairs(self.schema) if pair.a.name in names)

    @property
    def _algorithm(self) -> str:
        """The hash algorithm for this round's digests, as in the current model's digest."""
        return algorithm_of(self.base_digest)

    @property
    def _aggregation(self) -> str:
        return str((self.task.adapters or {}).get("aggregation", "Factors"))

    def _rank(self, participant: str) -> int | None:
        ranks: Mapping[str, int] = (self.task.adapters or {}).get("ranks") or {}
        return ranks.get(participant)

    def _share(self, report: PassReport) -> list[PassReport]:
        reports = self.peers.share(self.passes, report)
        self.passes += 1
        return reports

    def _piece(self, count: int) -> int:
        if not self.strategy.coordinatewise:
            return PIECE
        return min(PIECE, STACK_BYTES // (4 * count * self.threads))

    def _weighting(
        self, standing: CandidateStates, weights: Sequence[float], measured: PassReport | None
    ) -> Weighting:
        lengths = [standing.claims[number].length for number in standing.members]
        known = MemberFacts(weights=weights, lengths=lengths, measured=measured)
        try:
            return weighting(self.task, self.strategy, self.schema, known)
        except ValueError as error:
            raise ContractError("BadTask", str(error)) from error

    def unsound(self, report: PassReport, standing: CandidateStates) -> list[Refusal]:
        """The refusals of updates with invalid values or a digest other than the receipt's."""
        refused = {refusal.candidate for refusal in report.refusals}
        found = {
            number: digest_of(
                self._algorithm,
                self._carriers(self._rank(standing.candidates[number][0])),
                report.hashes[str(number)],
            )
            for number in standing.members
            if number not in refused
        }
        mismatches = [
            Refusal(
                candidate=number,
                reason="DigestMismatch",
                sentence=f"the file's digest is {digest}, but the receipt says {claimed:.80}",
            )
            for number, digest in found.items()
            if digest != (claimed := standing.claims[number].digest)
        ]
        return [*report.refusals, *mismatches]

    def _carriers(self, rank: int | None) -> list[tuple[str, str, tuple[int, ...]]]:
        """The tensors of an update file: (name, dtype, shape)."""
        tensors = self.tensors
        if rank is not None:
            tensors = carried(narrowed(self.schema, rank), self.codec)
        return [(c.name, c.dtype, c.shape) for tensor in tensors for c in tensor.carriers]

    def without(self, standing: CandidateStates, refusals: Sequence[Refusal]) -> CandidateStates:
        for refusal in refusals:
            participant, attempt = standing.candidates[refusal.candidate]
            say(f"refused {participant}, attempt {attempt}: {refusal.reason}: {refusal.sentence}")
        return standing.without(refusals)

    def check_base(self, report: PassReport) -> None:
        """Raise TryAgain (BaseCorrupt) if the current model's digest is not the one in the task."""
        model = digest_of(self._algorithm, _described(self.schema.tensors), report.hashes["base"])
        if model != self.base_digest:
            sentence = f"{self.task.model.path} has the digest {model}, not {self.base_digest}"
            raise TryAgain("BaseCorrupt", sentence)
        if self.state.digest is not None:
            wanted = described(self.strategy.slots, self.schema.tensors)
            state = digest_of(self._algorithm, wanted, report.hashes["state"])
            if state != self.state.digest:
                sentence = f"{state}, not {self.state.digest}"
                raise TryAgain(
                    "BaseCorrupt", f"{self.task.model.path}: the state's digest is {sentence}"
                )

    def folded(
        self,
        standing: CandidateStates,
        weights: Sequence[float],
        report: PassReport,
        written: PassReport,
    ) -> Folded:
        model = digest_of(self._algorithm, _described(self.schema.tensors), report.hashes["model"])
        state = None
        if self.strategy.slots:
            wanted = described(self.strategy.slots, self.schema.tensors)
            state = digest_of(self._algorithm, wanted, report.hashes["server"])
            assert state is not None, "some shard wrote each tensor of the state"
        assert model is not None, "some shard wrote each tensor of the model"
        return Folded(
            standing=standing,
            weights=weights,
            squares=squares(report, self.schema, len(weights)),
            cosines=cosines(report, self.schema, len(weights)),
            model_digest=model,
            state_digest=state,
            size=written.written["model"],
            indexes=self._indexes(),
            residual=self._residual(written),
        )

    def _specs(self, index: int) -> tuple[TensorSpec, ...]:
        """The tensors that shard `index` works on; shards never divide a tensor."""
        if self.peers.count == 1:
            return self.schema.tensors
        from fedtrain.aggregation import shards

        return shards.owned(self.schema, self.peers.count, index)

    def _indexes(self) -> dict[str, str]:
        """The index files, name → text, of a model with several files, as in Hugging Face."""
        count = self.peers.count
        if count == 1:
            return {}
        parts: dict[str, dict[str, Sequence[TensorInfo]]] = {MODEL_FILE: {}, SERVER_FILE: {}}
        for index in range(count):
            specs = self._specs(index)
            tensors = {
                MODEL_FILE: _described(specs),
                SERVER_FILE: described(self.strategy.slots, specs),
            }
            for file, known in parts.items():
                if tensors[file]:
                    known[shard_name(index, count, file)] = plan(tensors[file])
        return {
            f"{file}{INDEX_SUFFIX}": index_text(known) for file, known in parts.items() if known
        }


def _described(specs: Sequence[TensorSpec]) -> tuple[tuple[str, str, tuple[int, ...]], ...]:
    return tuple((spec.name, spec.dtype, spec.shape) for spec in specs)


def _bytes(standing: CandidateStates) -> int:
    return sum(claim.size for claim in standing.claims.values())
