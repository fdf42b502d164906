"""Combines the updates of one round, and starts over whenever some of them prove invalid.

Large updates are slow to read, so their values are checked in the same pass that sums them.
`combine_updates` repeats that pass until no update is rejected. Each time, `_reduce` gets the
strategy's coefficient for each update, and runs a `ReducePass` from `reduce.stream`. For FedAvg,
that is the weight from `acceptance.compute_weights`: by default, the update's share of all samples.

In this package, `base` is the global model that the round started from, not the pretrained base
model, and a `Claim` is what an update's receipt states, not a PVC.
"""

import dataclasses
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from fedtrain.aggregation import task_options
from fedtrain.aggregation.lora import svd
from fedtrain.aggregation.lora.factors import Factors, ProductPass, ResidualPass
from fedtrain.aggregation.manifest_builder import RoundResult, build_manifest
from fedtrain.aggregation.reduce import weighting
from fedtrain.aggregation.reduce.frozen import copy_frozen
from fedtrain.aggregation.reduce.norms import MeasurePass
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.step_encoder import REMAINDER, PatchFile
from fedtrain.aggregation.reduce.stream import ReducePass, ServerStep
from fedtrain.aggregation.reduce.update_reader import Update
from fedtrain.aggregation.reduce.weighting import WeightingInputs
from fedtrain.aggregation.shard_report import PassReport, Rejection, merge_reports
from fedtrain.aggregation.sharding import partition
from fedtrain.aggregation.sharding.peers import Peers, UnpublishedFolder
from fedtrain.aggregation.storage import patch_store
from fedtrain.aggregation.storage.reader import open_global_model
from fedtrain.aggregation.storage.strategy_state import StrategyState, describe_state
from fedtrain.aggregation.storage.tile_hashes import digest_from_tiles
from fedtrain.aggregation.storage.writer import ModelWriter
from fedtrain.aggregation.update_loader import load_updates
from fedtrain.aggregation.validate import acceptance
from fedtrain.aggregation.validate.acceptance import (
    Candidates,
)
from fedtrain.aggregation.validate.headers import Requirements
from fedtrain.aggregation.work_units import plan_encoding
from fedtrain.common.job_log import Stopwatch, log
from fedtrain.contract import PATCH_FILE, SCHEMA_FILE, AggregateTask, Patch, split_digest
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files.layout import TensorType
from fedtrain.files.lora_pairs import find_pairs, narrow_schema
from fedtrain.files.modelfiles import shard_name
from fedtrain.files.schema import describe_tensors
from fedtrain.strategies.custom import Custom

PIECE = 256 * 1024
"""The number of elements that a thread reads, checks and sums at a time.

It is large enough that threads seldom wait for the GIL, and small enough to stay in the CPU cache.
"""

STACK_BYTES = 32 * 1024 * 1024
"""Memory limit for all threads together if a strategy, like Median, needs all updates at once."""


class AggregationRound:
    """One shard's work in a round, from the update files to the files of the next model.

    The files that it reads stay open until `opened` is closed. Raises ContractError if this
    version cannot run the task, and TryAgain if the current global model cannot be read.
    """

    def __init__(
        self, task: AggregateTask, root: Path, threads: int, peers: Peers, opened: ExitStack
    ) -> None:
        self.task, self.root, self.threads, self.peers = task, root, threads, peers
        self.opened = opened
        self.strategy, self.codec = task_options.load_strategy(task), task_options.load_codec(task)
        self._lora_mode, self._ranks = task_options.load_adapters(task)
        self._download = task_options.load_download_codec(task)
        self._slots = dict(self.strategy.slots)
        if self._download is not None:
            self._slots[REMAINDER] = 0.0
        self.base = open_global_model(task, root, opened)
        self.schema, self.algorithm = self.base.schema, self.base.algorithm
        _, state_digest = split_digest(task.model.digest)
        self.state = StrategyState(root / task.model.path, self._slots, state_digest)
        self._custom = custom = self.strategy if isinstance(self.strategy, Custom) else None
        check = (lambda saved: custom.check_saved_slots(saved - {REMAINDER})) if custom else None
        self.state.open(self.schema.tensors, opened, check)
        self.tensors = plan_encoding(self.schema, self.codec)
        self._specs = partition.assign_tensors(self.schema, peers.count, peers.index)
        names = {spec.name for spec in self._specs}
        self._own_tensors = [tensor for tensor in self.tensors if tensor.spec.name in names]
        self._own_pairs = [pair for pair in find_pairs(self.schema) if pair.a.name in names]
        self._updates: dict[int, Update] = {}
        self._passes = 0

    def validate_updates(self) -> Candidates:
        """Check the updates' receipts and headers, and open the files of those that pass."""
        task, codec = self.task, self.codec
        required = Requirements(
            task=task,
            root=self.root,
            base=task.model.digest,
            tensors=self.tensors,
            codecs=(task.codec,) if codec is None else (task.codec, codec.document),
            ranks=self._ranks,
            counts_steps=self.strategy.counts_steps,
        )
        candidates, self._updates = load_updates(
            required, task.candidates, self.threads, self.peers, self.opened
        )
        return candidates

    def combine_updates(self, candidates: Candidates, folder: Path) -> RoundResult:
        """Write the next model to `folder`. Raises VerdictsError if too few updates are valid."""
        with ExitStack() as files:
            writer = self.open_writer(files, folder)
            # Some faults show only while an update is read, and the sum then restarts without it.
            while True:
                acceptance.check_quorum(self.task, self.strategy, candidates)
                factors = self._collect_factors(candidates, writer)
                measured = None
                if weighting.needs_measuring(self.task, self.strategy):
                    measured = self._measure(candidates, factors.updates)
                    invalid = self._find_invalid(candidates, measured)
                    if invalid:
                        candidates = acceptance.reject_and_log(candidates, invalid)
                        continue
                report = self._reduce(candidates, factors, measured, writer)
                invalid = self._find_invalid(candidates, report)
                if invalid:
                    candidates = acceptance.reject_and_log(candidates, invalid)
                    continue
                self.check_base(report)
                residuals = self._find_residuals(factors, report)
                sizes = writer.finish(self.peers.index, self.peers.count)
                own_part = PassReport(residuals=residuals, written=sizes)
                written = self._all_gather(own_part)
                return self.build_result(candidates, factors.weights, report, written)

    def publish(self, result: RoundResult, output: UnpublishedFolder) -> str:
        """Publish the patch, if any, and then the model with its texts; return the manifest."""
        if result.patch is not None:
            patch_store.publish(result.patch, self.root, output.path)
        indexes = partition.build_indexes(self.schema, self._slots, self.peers.count)
        files = {SCHEMA_FILE: self.base.schema_text, **indexes, **self.base.files}
        manifest = build_manifest(self.task, self.base, result)
        if self._custom is not None:
            # Released readers refuse a new field of the manifest, but not a new key of `strategy`.
            strategy = {**self.task.strategy, "sourceDigest": self._custom.source_digest}
            manifest = dataclasses.replace(manifest, strategy=strategy)
        return output.commit(manifest.to_json(), files)

    def open_writer(self, files: ExitStack, folder: Path) -> ModelWriter:
        """Create this shard's files of the next model in `folder`."""
        return ModelWriter(
            files, folder, self._specs, self._slots, self.algorithm, download=self._download
        )

    def make_server_step(self, writer: ModelWriter) -> ServerStep:
        patch = None
        if self._download is not None and writer.patch is not None:
            patch = PatchFile(self._download, writer.patch)
        return ServerStep(
            strategy=self.strategy,
            precision=self.task.precision,
            base=self.base,
            state=self.state,
            model_file=writer.model,
            state_file=writer.state,
            patch=patch,
        )

    def complete_model(self, reports: Sequence[PassReport], writer: ModelWriter) -> PassReport:
        """Copy the frozen tensors, and merge `reports` with the hashes of the written files."""
        frozen = [spec for spec in self._specs if spec.kind == "frozen"]
        report = merge_reports([*reports, copy_frozen(frozen, self.base, writer.model)])
        if not report.complete:
            return report
        return dataclasses.replace(report, hashes={**report.hashes, **writer.hashes()})

    def check_base(self, report: PassReport) -> None:
        """Raise TryAgain (BaseCorrupt) unless what was read has the digests in the task."""
        path = self.task.model.path
        if (model := self._digest_model(report.hashes["base"])) != self.base.digest:
            raise TryAgain("BaseCorrupt", f"{path} has the digest {model}, not {self.base.digest}")
        if (expected := self.state.digest) is None:
            return
        if (state := self._digest_state(report.hashes["state"])) != expected:
            raise TryAgain("BaseCorrupt", f"{path}: the state's digest is {state}, not {expected}")

    def build_result(
        self,
        candidates: Candidates,
        weights: Sequence[float],
        report: PassReport,
        written: PassReport,
    ) -> RoundResult:
        model, state = self._digest_model(report.hashes["model"]), None
        if self._slots:
            state = self._digest_state(report.hashes["server"])
            assert state is not None, "some shard wrote each tensor of the state"
        assert model is not None, "some shard wrote each tensor of the model"
        return RoundResult(
            candidates=candidates,
            weights=weights,
            squares=weighting.total_squares(report, self.schema, len(weights)),
            cosines=weighting.compute_cosines(report, self.schema, len(weights)),
            model_digest=model,
            state_digest=state,
            size=written.written["model"],
            residual=self._total_residual(written),
            patch=self._describe_patch(model, written),
        )

    def _describe_patch(self, digest: str, written: PassReport) -> Patch | None:
        if self._download is None:
            return None
        count = self.peers.count
        names = (shard_name(index, count, PATCH_FILE) for index in range(count))
        files = {name: written.written[name] for name in names}
        return patch_store.describe(self.task, self.base, digest, self._download.document, files)

    def _measure(self, candidates: Candidates, updates: Sequence[Update]) -> PassReport:
        """Read the updates in an extra pass, for the norms or products that the sum depends on."""
        stopwatch = Stopwatch()
        measuring = MeasurePass(
            self._own_tensors,
            updates,
            ReportBuilder(self.algorithm, per_tensor=self.peers.count > 1),
            piece=PIECE,
            products=self.strategy.pairwise,
            state=self.state,
            center=self.strategy.center,
        )
        report = self._all_gather(measuring.run(self.threads))
        log(f"measured {len(updates)} updates: {stopwatch.format_rate(candidates.size)}")
        return report

    def _reduce(
        self,
        candidates: Candidates,
        factors: Factors,
        measured: PassReport | None,
        writer: ModelWriter,
    ) -> PassReport:
        """Sum the updates and write the next model. The report shows whether they were valid."""
        lengths = [claim.length for claim in candidates.accepted]
        inputs = WeightingInputs(weights=factors.weights, lengths=lengths, measured=measured)
        try:
            plan = weighting.compute_weighting(self.task, self.strategy, self.schema, inputs)
        except ValueError as error:
            raise ContractError("BadTask", str(error)) from error
        stopwatch, count, piece = Stopwatch(), len(factors.updates), PIECE
        if self.strategy.coordinatewise:
            piece = min(PIECE, STACK_BYTES // (4 * count * self.threads))
        pairs = self._own_pairs if self._lora_mode == "Product" else []
        paired = {spec.name for pair in pairs for spec in (pair.a, pair.b)}
        reducing = ReducePass(
            [tensor for tensor in self._own_tensors if tensor.spec.name not in paired],
            factors.updates,
            ReportBuilder(self.algorithm),
            piece=piece,
            weighting=plan,
            server=self.make_server_step(writer),
        )
        reports = [reducing.run(self.threads)]
        if pairs:
            products = ProductPass(pairs, factors, ReportBuilder(self.algorithm))
            reports.append(products.run(self.threads))
        report = self.complete_model(reports, writer)
        if report.complete:
            rate = stopwatch.format_rate(candidates.size)
            log(f"aggregated {count} updates with {self.strategy.name}: {rate}")
        return self._all_gather(report)

    def _collect_factors(self, candidates: Candidates, writer: ModelWriter) -> Factors:
        """Collect the accepted updates with their weights and, for LoRA adapters, their ranks.

        `Factors` is named after LoRA's two matrices, but holds the updates of any kind of model.
        """
        return Factors(
            codec=self.codec,
            base=self.base,
            updates=[self._updates[claim.candidate] for claim in candidates.accepted],
            ranks=[self._ranks.get(candidates.participant(one)) for one in candidates.accepted],
            weights=acceptance.compute_weights(self.task, candidates),
            model_file=writer.model,
        )

    def _find_residuals(
        self, factors: Factors, report: PassReport
    ) -> Mapping[str, tuple[float, float]]:
        """Measure how far each aggregated LoRA product B·A is from the exact weighted sum.

        The adapter aggregation Product has already put these errors into `report`.
        """
        if self.task.adapters is None:
            return {}
        if self._lora_mode == "Product":
            return {pair.a.name: report.residuals[pair.a.name] for pair in self._own_pairs}
        findings = ReportBuilder(self.algorithm)
        return ResidualPass(self._own_pairs, factors, findings).run(self.threads).residuals

    def _total_residual(self, written: PassReport) -> float | None:
        """The relative error over all LoRA adapters, or None if one of them was not measured."""
        pairs = find_pairs(self.schema)
        if not pairs or any(pair.a.name not in written.residuals for pair in pairs):
            return None
        residual = svd.relative_error([written.residuals[pair.a.name] for pair in pairs])
        name = f"{self._lora_mode} of {len(pairs)} adapter pairs"
        log(f"{name}: relative error {residual:.3g}, compared with the exact weighted sum")
        return residual

    def _all_gather(self, report: PassReport) -> PassReport:
        self._passes += 1
        return merge_reports(self.peers.all_gather(self._passes, report))

    def _find_invalid(self, candidates: Candidates, report: PassReport) -> list[Rejection]:
        return acceptance.find_invalid(candidates, report, self.algorithm, self._list_tensors)

    def _list_tensors(self, participant: str) -> list[TensorType]:
        tensors = self.tensors
        if (rank := self._ranks.get(participant)) is not None:
            tensors = plan_encoding(narrow_schema(self.schema, rank), self.codec)
        return [(part.name, part.dtype, part.shape) for tensor in tensors for part in tensor.parts]

    def _digest_model(self, tiles: Mapping[str, str]) -> str | None:
        return digest_from_tiles(self.algorithm, describe_tensors(self.schema.tensors), tiles)

    def _digest_state(self, tiles: Mapping[str, str]) -> str | None:
        tensors = describe_state(self._slots, self.schema.tensors)
        return digest_from_tiles(self.algorithm, tensors, tiles)
