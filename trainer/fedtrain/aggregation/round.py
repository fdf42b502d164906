"""Sums the updates of one round, and starts again without the updates that prove to be invalid."""

import dataclasses
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedtrain.aggregation.lora import svd
from fedtrain.aggregation.lora.factors import Factors, ProductPass, ResidualPass
from fedtrain.aggregation.pass_report import PassReport, Rejection, merge_reports
from fedtrain.aggregation.reduce.frozen import copy_frozen
from fedtrain.aggregation.reduce.norms import MeasurePass
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.stream import OpenModel, ReducePass, ServerStep, Weighting
from fedtrain.aggregation.reduce.update_reader import Update
from fedtrain.aggregation.reduce.weighting import (
    WeightingInputs,
    compute_cosines,
    compute_weighting,
    needs_measuring,
    total_squares,
)
from fedtrain.aggregation.sharding.peers import Peers
from fedtrain.aggregation.storage.strategy_state import StrategyState, describe_state
from fedtrain.aggregation.storage.tile_hashes import digest_from_tiles
from fedtrain.aggregation.storage.writer import ModelWriter
from fedtrain.aggregation.validate.acceptance import (
    Candidates,
    compute_weights,
    list_accepted,
    list_rejected,
)
from fedtrain.aggregation.validate.verdicts import Verdicts, VerdictsError
from fedtrain.aggregation.work_units import EncodedTensor, plan_encoding
from fedtrain.common.job_log import Stopwatch, log
from fedtrain.contract import MODEL_FILE, SERVER_FILE, AggregateTask
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files.codecs import Codec
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import TensorInfo, plan
from fedtrain.files.lora_pairs import Pair, find_pairs, narrow_schema
from fedtrain.files.modelfiles import INDEX_SUFFIX, index_text, shard_name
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
class RoundResult:
    """The result of a completed round: the accepted updates, and the written files.

    squares: the sum of squares of each update's parameters. cosines: the cosine between each update
    and the combined update, see `weighting.compute_cosines`. residual: the relative error of the new
    model's LoRA adapters, see `svd.relative_error`, or None if it was not measured. mean_norm: the L2
    norm of the opened mean, or None if the updates are not sealed.
    """

    candidates: Candidates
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
    tensors: tuple[EncodedTensor, ...]
    base: OpenModel
    base_digest: str
    state: StrategyState
    updates: Mapping[int, Update]
    threads: int
    peers: Peers
    passes: int = 1

    def check_quorum(self, candidates: Candidates) -> None:
        """Raise VerdictsError (TooFewAccepted) if too few updates are left."""
        needed = max(self.task.minimum, self.strategy.minimum, 1)
        count = len(candidates.accepted_numbers)
        if count < needed:
            verdicts = Verdicts(
                candidates=self.task.candidates,
                accepted=list_accepted(candidates, [0.0] * count, [0.0] * count, [None] * count),
                rejected=list_rejected(candidates),
            )
            message = f"{count} updates were accepted, {needed} are needed"
            if self.strategy.minimum > self.task.minimum:
                message += f" by {self.strategy.name}"
            raise VerdictsError(
                "TooFewAccepted", message, verdicts.to_result({}, self.task.missing)
            )

    def run(self, candidates: Candidates, folder: Path) -> RoundResult:
        """Sum the valid updates into new files in `folder`.

        Raises VerdictsError if too few updates are left.
        """
        index, count = self.peers.index, self.peers.count
        specs = self._shard_specs(index)
        names = {spec.name for spec in specs}
        owned = tuple(tensor for tensor in self.tensors if tensor.spec.name in names)
        with ModelWriter(
            folder, specs, self.strategy.slots, index, count, self._algorithm
        ) as parts:
            while True:
                candidates, weights = compute_weights(self.task, candidates)
                self.check_quorum(candidates)
                measured: PassReport | None = None
                if needs_measuring(self.task, self.strategy):
                    measured = self._measure(owned, candidates)
                    if out := self.find_invalid(measured, candidates):
                        candidates = self.reject(candidates, out)
                        continue
                plan = self._compute_weighting(candidates, weights, measured)
                factors = self._collect_factors(candidates, weights, parts)
                report = self._reduce(owned, candidates, plan, parts, factors)
                if out := self.find_invalid(report, candidates):
                    candidates = self.reject(candidates, out)
                    continue
                self.check_base(report)
                residuals = self._measure_residuals(factors)
                own = PassReport(residuals=residuals, written=parts.finish())
                written = merge_reports(self._all_gather(own))
                return self.build_result(candidates, weights, report, written)

    def _measure(self, owned: Sequence[EncodedTensor], candidates: Candidates) -> PassReport:
        stopwatch = Stopwatch()
        measuring = MeasurePass(
            owned,
            [self.updates[number] for number in candidates.accepted_numbers],
            ReportBuilder(self._algorithm, per_tensor=self.peers.count > 1),
            piece=PIECE,
            products=Needs.PRODUCTS in self.strategy.needs,
            state=self.state,
            center=self.strategy.center,
        )
        report = merge_reports(self._all_gather(measuring.run(self.threads)))
        log(
            f"measured {len(candidates.accepted_numbers)} updates: {stopwatch.format_rate(_total_bytes(candidates))}"
        )
        return report

    def _reduce(
        self,
        owned: Sequence[EncodedTensor],
        candidates: Candidates,
        plan: Weighting,
        parts: ModelWriter,
        factors: Factors,
    ) -> PassReport:
        stopwatch = Stopwatch()
        paired = self._own_pairs() if self._aggregation == "Product" else ()
        apart = {spec.name for pair in paired for spec in (pair.a, pair.b)}
        server = ServerStep(
            strategy=self.strategy,
            precision=self.task.precision,
            base=self.base,
            state=self.state,
            model_file=parts.model,
            state_file=parts.state,
        )
        updates = [self.updates[number] for number in candidates.accepted_numbers]
        fold = ReducePass(
            [tensor for tensor in owned if tensor.spec.name not in apart],
            updates,
            ReportBuilder(self._algorithm),
            piece=self._piece_size(len(updates)),
            weighting=plan,
            server=server,
        )
        reports = [fold.run(self.threads)]
        if paired:
            findings = ReportBuilder(self._algorithm)
            reports.append(ProductPass(paired, factors, findings).run(self.threads))
        if frozen := [s for s in self._shard_specs(self.peers.index) if s.kind == "frozen"]:
            reports.append(copy_frozen(frozen, self.base, parts.model, self._algorithm))
        report = merge_reports(reports) if len(reports) > 1 else reports[0]
        if report.complete:
            hashes = {**report.hashes, **parts.hashes()}
            report = dataclasses.replace(report, hashes=hashes)
            name = self.strategy.name
            log(
                f"folded {len(updates)} updates with {name}: {stopwatch.format_rate(_total_bytes(candidates))}"
            )
        return merge_reports(self._all_gather(report))

    def _collect_factors(
        self, candidates: Candidates, weights: Sequence[float], parts: ModelWriter
    ) -> Factors:
        return Factors(
            schema=self.schema,
            codec=self.codec,
            base=self.base,
            updates=[self.updates[number] for number in candidates.accepted_numbers],
            ranks=[
                self._rank(candidates.attempts[number][0]) for number in candidates.accepted_numbers
            ],
            weights=weights,
            model_file=parts.model,
        )

    def _measure_residuals(self, factors: Factors) -> Mapping[str, tuple[float, float]]:
        """Measure the errors of the new model's LoRA adapters that this process works on."""
        if self.task.adapters is None:
            return {}
        findings = ReportBuilder(self._algorithm)
        return ResidualPass(self._own_pairs(), factors, findings).run(self.threads).residuals

    def _total_residual(self, written: PassReport) -> float | None:
        """The relative error over all LoRA adapters, or None if an adapter was not measured."""
        found = find_pairs(self.schema)
        if not found or any(pair.a.name not in written.residuals for pair in found):
            return None
        residual = svd.relative_error([written.residuals[pair.a.name] for pair in found])
        name = f"{self._aggregation} of {len(found)} adapter pairs"
        log(f"{name}: relative error {residual:.3g}, compared with the exact weighted sum")
        return residual

    def _own_pairs(self) -> tuple[Pair, ...]:
        """The pairs of LoRA factors that this process works on."""
        names = {spec.name for spec in self._shard_specs(self.peers.index)}
        return tuple(pair for pair in find_pairs(self.schema) if pair.a.name in names)

    @property
    def _algorithm(self) -> str:
        """The hash algorithm for this round's digests, as in the current model's digest."""
        return algorithm_of(self.base_digest)

    @property
    def _aggregation(self) -> str:
        return "Factors" if self.task.adapters is None else self.task.adapters["aggregation"]

    def _rank(self, participant: str) -> int | None:
        ranks = self.task.adapters.get("ranks", {}) if self.task.adapters else {}
        return ranks.get(participant)

    def _all_gather(self, report: PassReport) -> list[PassReport]:
        reports = self.peers.all_gather(self.passes, report)
        self.passes += 1
        return reports

    def _piece_size(self, count: int) -> int:
        if not self.strategy.coordinatewise:
            return PIECE
        return min(PIECE, STACK_BYTES // (4 * count * self.threads))

    def _compute_weighting(
        self, candidates: Candidates, weights: Sequence[float], measured: PassReport | None
    ) -> Weighting:
        lengths = [candidates.claims[number].length for number in candidates.accepted_numbers]
        known = WeightingInputs(weights=weights, lengths=lengths, measured=measured)
        try:
            return compute_weighting(self.task, self.strategy, self.schema, known)
        except ValueError as error:
            raise ContractError("BadTask", str(error)) from error

    def find_invalid(self, report: PassReport, candidates: Candidates) -> list[Rejection]:
        """The refusals of updates with invalid values or a digest other than the receipt's."""
        refused = {rejection.candidate for rejection in report.refusals}
        found = {
            number: digest_from_tiles(
                self._algorithm,
                self._update_tensors(self._rank(candidates.attempts[number][0])),
                report.hashes[str(number)],
            )
            for number in candidates.accepted_numbers
            if number not in refused
        }
        mismatches = [
            Rejection(
                candidate=number,
                reason="DigestMismatch",
                sentence=f"the file's digest is {digest}, but the receipt says {claimed:.80}",
            )
            for number, digest in found.items()
            if digest != (claimed := candidates.claims[number].digest)
        ]
        return [*report.refusals, *mismatches]

    def _update_tensors(self, rank: int | None) -> list[tuple[str, str, tuple[int, ...]]]:
        """The tensors of an update file: (name, dtype, shape)."""
        tensors = self.tensors
        if rank is not None:
            tensors = plan_encoding(narrow_schema(self.schema, rank), self.codec)
        return [(c.name, c.dtype, c.shape) for tensor in tensors for c in tensor.parts]

    def reject(self, candidates: Candidates, rejections: Sequence[Rejection]) -> Candidates:
        for rejection in rejections:
            participant, attempt = candidates.attempts[rejection.candidate]
            log(
                f"refused {participant}, attempt {attempt}: {rejection.reason}: {rejection.sentence}"
            )
        return candidates.reject(rejections)

    def check_base(self, report: PassReport) -> None:
        """Raise TryAgain (BaseCorrupt) if the current model's digest is not the one in the task."""
        model = digest_from_tiles(
            self._algorithm, _describe_tensors(self.schema.tensors), report.hashes["base"]
        )
        if model != self.base_digest:
            message = f"{self.task.model.path} has the digest {model}, not {self.base_digest}"
            raise TryAgain("BaseCorrupt", message)
        if self.state.digest is not None:
            wanted = describe_state(self.strategy.slots, self.schema.tensors)
            state = digest_from_tiles(self._algorithm, wanted, report.hashes["state"])
            if state != self.state.digest:
                message = f"{state}, not {self.state.digest}"
                raise TryAgain(
                    "BaseCorrupt", f"{self.task.model.path}: the state's digest is {message}"
                )

    def build_result(
        self,
        candidates: Candidates,
        weights: Sequence[float],
        report: PassReport,
        written: PassReport,
    ) -> RoundResult:
        model = digest_from_tiles(
            self._algorithm, _describe_tensors(self.schema.tensors), report.hashes["model"]
        )
        state = None
        if self.strategy.slots:
            wanted = describe_state(self.strategy.slots, self.schema.tensors)
            state = digest_from_tiles(self._algorithm, wanted, report.hashes["server"])
            assert state is not None, "some shard wrote each tensor of the state"
        assert model is not None, "some shard wrote each tensor of the model"
        return RoundResult(
            candidates=candidates,
            weights=weights,
            squares=total_squares(report, self.schema, len(weights)),
            cosines=compute_cosines(report, self.schema, len(weights)),
            model_digest=model,
            state_digest=state,
            size=written.written["model"],
            indexes=self._build_indexes(),
            residual=self._total_residual(written),
        )

    def _shard_specs(self, index: int) -> tuple[TensorSpec, ...]:
        """The tensors that shard `index` works on; shards never divide a tensor."""
        if self.peers.count == 1:
            return self.schema.tensors
        from fedtrain.aggregation.sharding import file_peers

        return file_peers.assign_tensors(self.schema, self.peers.count, index)

    def _build_indexes(self) -> dict[str, str]:
        """The index files, name → text, of a model with several files, as in Hugging Face."""
        count = self.peers.count
        if count == 1:
            return {}
        parts: dict[str, dict[str, Sequence[TensorInfo]]] = {MODEL_FILE: {}, SERVER_FILE: {}}
        for index in range(count):
            specs = self._shard_specs(index)
            tensors = {
                MODEL_FILE: _describe_tensors(specs),
                SERVER_FILE: describe_state(self.strategy.slots, specs),
            }
            for file, known in parts.items():
                if tensors[file]:
                    known[shard_name(index, count, file)] = plan(tensors[file])
        return {
            f"{file}{INDEX_SUFFIX}": index_text(known) for file, known in parts.items() if known
        }


def _describe_tensors(specs: Sequence[TensorSpec]) -> tuple[tuple[str, str, tuple[int, ...]], ...]:
    return tuple((spec.name, spec.dtype, spec.shape) for spec in specs)


def _total_bytes(candidates: Candidates) -> int:
    return sum(claim.size for claim in candidates.claims.values())
