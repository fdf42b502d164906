"""The recipes' `Trainer`, whose steps do not depend on the number of ranks or micro-batches."""

import contextlib
import functools
import itertools
import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from torch.optim.lr_scheduler import LambdaLR
from transformers import PrinterCallback, Trainer, TrainerCallback, TrainingArguments

from fedtrain.log import log
from fedtrain.participant.round import Round
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.training.batches import (
    Batch,
    Record,
    Records,
    RoundBatches,
    count_tokens,
    pad_records,
    split_record,
)
from fedtrain.recipes.training.memory import MemoryProbe, Shape, count_trained_bytes
from fedtrain.recipes.training.micro_batches import MicroBatches, find_longest_row
from fedtrain.recipes.training.packing import check_packing
from fedtrain.recipes.training.recipe import Recipe, Sums
from fedtrain.recipes.training.settings import Tuning
from fedtrain.recipes.training.sharding import place_model
from fedtrain.recipes.training.time_limit import TimeLimit
from fedtrain.supervisor.task_reader import runs_local_only

_SORTED_TOGETHER = 256
"""How many test records are in memory at once; sorting them by length saves padding."""


class RecipeTrainer(Trainer):
    """Minimizes the mean loss of all targets of a step, over all ranks and micro-batches.

    Args:
        folder: A temporary folder, which the Trainer requires although it saves nothing.
        micro_batch_size: Records in one forward pass, or None to choose by their length, and on a
            GPU by its memory.
        bf16: Whether to compute with bfloat16 autocast.
        packing: Whether a step's records share rows, instead of being padded.
        fsdp: Whether several ranks shard the model, instead of each having a copy.
    """

    def __init__(
        self,
        recipe: Recipe,
        folder: Path,
        *,
        micro_batch_size: int | None,
        bf16: bool,
        packing: bool = False,
        fsdp: bool = False,
    ) -> None:
        self.recipe, model = recipe, recipe.model
        args = TrainingArguments(
            output_dir=str(folder),
            save_strategy="no",
            report_to=[],
            disable_tqdm=True,
            logging_steps=10,
            logging_nan_inf_filter=False,
            use_cpu=not torch.cuda.is_available(),
            bf16=bf16,
            average_tokens_across_devices=False,  # `training_step` does that for any model
            ddp_broadcast_buffers=False,
            ddp_find_unused_parameters=True,  # such as idle experts, or a vision tower
        )
        args._n_gpu = min(args.n_gpu, 1)  # several GPUs need several ranks, not DataParallel
        self._packing, self._sharded = packing, fsdp and args.world_size > 1
        with place_model(model, args.device, sharded=self._sharded, bf16=bf16):
            recipe.inspect_model()
            if packing:
                check_packing(model)
        self._filler = {**recipe.make_up(2), "labels": [IGNORED, IGNORED]}
        self._time_limit = TimeLimit()
        callbacks = [self._time_limit, _LogCallback(self._time_limit)]
        super().__init__(
            model=model, args=args, processing_class=recipe.tokenizer, callbacks=callbacks
        )
        if self._sharded:  # in this mode, Accelerate adds autocast but not DDP
            prepare = functools.partial(self.accelerator.prepare_model, evaluation_mode=True)
            self.accelerator.prepare_model = prepare
        self.remove_callback(PrinterCallback)
        self._micro_batches = MicroBatches(recipe, args.device, micro_batch_size)
        self._fitted_tokens: int | None = None
        self._progress = _ProgressState(self)
        self.add_callback(self._progress)

    def plan_round(self, rnd: Round, records: Records, tuning: Tuning) -> None:
        """Set the batches and the learning rates of the next `train()`; collective.

        If an earlier attempt at the round left a checkpoint, `train()` continues from there.
        """
        assert self.optimizer is not None
        optimizer = getattr(self.optimizer, "optimizer", self.optimizer)  # Accelerate wraps it
        fitting = self._fitted_tokens = self._fitted_tokens or self._fit_training(records, tuning)
        self._progress.load_state_dict({"steps": 0, "tokens": 0, "losses": 0.0, "pass": fitting})
        self._time_limit.limit, self._time_limit.seconds = tuning.seconds, 0.0
        rnd.resume(optimizer=optimizer, progress=self._progress, clock=self._time_limit)
        # Other micro-batches would round differently, so a resumed round keeps its own if they fit.
        earlier = self._progress.saved.get("pass", fitting)
        self._micro_batches.tokens = self._progress.saved["pass"] = min(earlier, fitting)
        done = self._progress.saved["steps"]
        self.train_dataset = records
        count = tuning.count_records(len(records))
        self._batches = RoundBatches(
            records=records,
            count=done * tuning.batch_size if self._time_limit.is_over else count,
            batch_size=tuning.batch_size,
            seed=rnd.seed,
            rank=self.args.process_index,
            world=self.args.world_size,
            done=done,
        )
        steps = self.args.max_steps = len(self._batches)
        # Personal fine-tuning comes after the schedule has ended, so it gets one of its own.
        before, rounds = (0, 1) if rnd.final else (rnd.number - 1, tuning.rounds)

        def scale(step: int) -> float:
            if tuning.seconds is None:
                return tuning.scale_learning_rate(before * steps + done + step, rounds * steps)
            # Participants take different numbers of steps, so the schedule counts milliseconds.
            now, end = before * tuning.seconds + self._time_limit.seconds, rounds * tuning.seconds
            return tuning.scale_learning_rate(round(1000 * now), round(1000 * end))

        for group in optimizer.param_groups:
            group["initial_lr"] = tuning.learning_rate
        self.lr_scheduler = LambdaLR(optimizer, scale)

    def plan_evaluation(self, tuning: Tuning) -> None:
        """Fit the micro-batches of `measure` to the GPU, unless training has; collective."""
        batches = self._micro_batches
        if batches.needs_fitting and batches.size is None and not batches.is_measured:
            batches.fit_tokens(self._create_probe(training=False), tuning.max_length)
            self._log_micro_batches(pack=False)

    def _fit_training(self, records: Records, tuning: Tuning) -> int:
        """The most tokens in a micro-batch. Raises ContractError (OutOfMemory)."""
        batches = self._micro_batches
        if batches.needs_fitting:
            limit = self.recipe.limit_length(tuning.max_length)
            step = min(tuning.batch_size, tuning.count_records(len(records)))
            batches.fit_training(
                self._create_probe(training=True),
                limit,
                rows=math.ceil(step / self.args.world_size),
                pack=self._packing,
                # With a budget, whether a task fails must not depend on a record.
                find_longest=lambda: limit if runs_local_only() else find_longest_row(records),
            )
            self._log_micro_batches(pack=self._packing)
        return batches.tokens

    def _create_probe(self, *, training: bool) -> MemoryProbe:
        recipe = self.recipe

        def run_pass(shape: Shape) -> None:
            made_up = self._micro_batches.make_up(shape, pack=training and self._packing)
            batch = self._prepare_inputs(made_up)
            with self.accelerator.autocast():
                if not training:
                    recipe.predict(batch)
                    return
                loss = self.compute_loss(recipe.model, batch)
            loss.backward()

        # AdamW's two moments and DDP's buckets come later, and are each as large as the weights.
        has_moments = self.optimizer is not None and any(self.optimizer.state.values())
        copies = (0 if has_moments else 2) + (self.args.world_size > 1 and not self._sharded)
        return MemoryProbe(
            recipe=recipe,
            device=self.args.device,
            run_pass=run_pass,
            is_sharded=self._sharded,
            training=training,
            reserved=copies * count_trained_bytes(recipe.model) if training else 0,
        )

    def _log_micro_batches(self, *, pack: bool) -> None:
        if self.is_world_process_zero():
            log(self._micro_batches.describe(pack=pack))

    def get_train_dataloader(self) -> Any:
        return self._batches

    def training_step(self, model: Any, inputs: Batch, num_items_in_batch: Any = None) -> Any:
        """Accumulate the gradients of this rank's share of a step."""
        own = self.recipe.count_targets(inputs).sum().to(self.args.device)
        # The ranks' gradients are averaged, so each rank divides by the mean number of targets.
        targets = self.accelerator.reduce(own, "sum").clamp(min=1) / self.args.world_size
        # A rank without records must still take part in the reduction of the gradients.
        parts = self._split(inputs, pack=self._packing) or [pad_records([self._filler])]
        loss = torch.zeros((), device=self.args.device)
        for part in parts:
            with contextlib.nullcontext() if part is parts[-1] else self.accelerator.no_sync(model):
                loss += super().training_step(model, part, targets)
        return self.accelerator.reduce(loss, "mean")

    def compute_loss(
        self, model: Any, inputs: Batch, return_outputs: bool = False, num_items_in_batch: Any = 1
    ) -> Any:
        return self.recipe.compute_losses(model, inputs).sum() / num_items_in_batch

    def floating_point_ops(self, inputs: Batch) -> int:
        return 0  # the Trainer would count the model's parameters in every step

    @torch.no_grad()
    def measure(self, records: Records) -> dict[str, Any]:
        """Evaluate the model on `records`, which the ranks share out; collective."""
        self.recipe.model.eval()
        mine = range(self.args.process_index, len(records), self.args.world_size)
        sums = self.recipe.create_sums()
        # All ranks make as many turns as the one with the most records.
        for start in range(0, math.ceil(len(records) / self.args.world_size), _SORTED_TOGETHER):
            self._add_records(sums, [records[at] for at in mine[start : start + _SORTED_TOGETHER]])
        total = self.accelerator.reduce(torch.from_numpy(sums).to(self.args.device), "sum")
        return self.recipe.summarize(total.cpu().numpy(), len(records)) | {"samples": len(records)}

    def _add_records(self, sums: Sums, records: Sequence[Record]) -> None:
        by_record = [split_record(record) for record in records]
        rows = [row for own in by_record for row in own]
        order = sorted(range(len(rows)), key=lambda at: count_tokens(rows[at]), reverse=True)
        outputs: list[Any] = []
        for part in self._split(pad_records(rows[at] for at in order)):
            with self.accelerator.autocast():
                outputs += self.recipe.predict(self._prepare_inputs(part))
        # The outputs of fillers come last, and have no row.
        predictions = dict(zip(order, outputs, strict=False))
        positions = itertools.count()
        for record, own in zip(records, by_record, strict=True):
            self.recipe.count(sums, record, [predictions[next(positions)] for _ in own])

    def _split(self, batch: Batch, *, pack: bool = False) -> list[Batch]:
        """This rank's micro-batches; collective if the model is sharded."""
        parts = self._micro_batches.split(batch, pack=pack)
        if self._sharded:  # every pass gathers the weights, so all ranks must make equally many
            counts = self.accelerator.gather(torch.tensor([len(parts)], device=self.args.device))
            parts += [pad_records([self._filler]) for _ in range(len(parts), counts.max())]
        return parts


class _ProgressState(TrainerCallback):
    """Puts the Trainer's counters into checkpoints, so that a resumed round reports all steps."""

    def __init__(self, trainer: Trainer) -> None:
        self._trainer = trainer
        self.saved: dict[str, Any] = {}

    def state_dict(self) -> dict[str, Any]:
        return self.saved

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        self.saved = saved

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        state.global_step = self._trainer._globalstep_last_logged = self.saved["steps"]
        state.num_input_tokens_seen = self.saved["tokens"]
        self._trainer._total_loss_scalar = self.saved["losses"]

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self.saved = self.saved | {
            "steps": state.global_step,
            "tokens": state.num_input_tokens_seen,
            "losses": self._trainer._total_loss_scalar + self._trainer._tr_loss.item(),
        }


class _LogCallback(TrainerCallback):
    def __init__(self, clock: TimeLimit) -> None:
        self._clock = clock

    def on_log(self, args: Any, state: Any, control: Any, **given: Any) -> None:
        if state.is_world_process_zero and "loss" in given["logs"]:
            seconds, limit = self._clock.seconds, self._clock.limit
            share = f" of {state.max_steps}" if limit is None else f", {seconds:.0f} of {limit} s"
            log(f"step {state.global_step}{share}: loss {given['logs']['loss']:.4f}")
