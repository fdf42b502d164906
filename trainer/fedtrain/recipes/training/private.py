"""A recipe with a privacy budget: `fedtrain.hf` takes the steps, and no record can fail one."""

import contextlib
import functools
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.optim.lr_scheduler import LambdaLR
from torch.utils.checkpoint import checkpoint
from transformers import Trainer

from fedtrain.common.silence import discard_output
from fedtrain.contract import ParticipantTask
from fedtrain.errors import ContractError
from fedtrain.log import log
from fedtrain.participant.round import Round
from fedtrain.privacy.record_gradients import take_gradients
from fedtrain.privacy.steps import PrivateSteps, list_trained
from fedtrain.recipes.data import Split
from fedtrain.recipes.training.architectures import find_obstacle
from fedtrain.recipes.training.batches import Batch, Record, Records, pad_records, split_batch
from fedtrain.recipes.training.groups import Grouping, differentiate_rows, pad_group, plan_grouping
from fedtrain.recipes.training.memory import out_of_memory_error
from fedtrain.recipes.training.private_data import log_locally, publish_counts
from fedtrain.recipes.training.recipe import Sums
from fedtrain.recipes.training.settings import Tuning
from fedtrain.recipes.training.trainer import RecipeTrainer


class PrivateRecipeTrainer(RecipeTrainer):
    """Gives `fedtrain.hf` the gradient of each record's mean loss, and the round's plan."""

    # The recipe's own versions spread a step over the ranks, which `rnd.private` does here.
    training_step = Trainer.training_step
    get_train_dataloader = Trainer.get_train_dataloader

    def __init__(self, task: ParticipantTask, *given: Any, **named: Any) -> None:
        _check_unset(packing=named.get("packing"), fsdp=named.get("fsdp"))
        super().__init__(*given, **named)
        for callback in list(self.callback_handler.callbacks):
            self.remove_callback(callback)
        self._task = task
        self._rehearsed = 0
        self._grouping = Grouping()
        self._current: Split | None = None
        self._label = ""
        self._failures: list[str] = []

    def rehearse(self, tuning: Tuning) -> None:
        """Make the most demanding passes, so that no real record is the first to fail.

        Raises ContractError (OutOfMemory).
        """
        length = self.recipe.limit_length(tuning.max_length)
        if length <= self._rehearsed:
            return
        model: Any = self.model
        was_training = model.training
        try:
            model.train()
            # BigBird changes its attention for good when it first meets a short record.
            # On a GPU, a record just below the limit is padded, and so also needs a mask.
            padded = [length - 1] if self._micro_batches.round_width(length - 1) >= length else []
            for own in (2, *padded, length):
                with self._reserve_memory():
                    self._differentiate([self.recipe.make_up(own)], None)
            self._grouping = self._rehearse_groups(length)
        except (MemoryError, RuntimeError) as error:
            # A failed allocation on the CPU has no class of its own.
            is_full = isinstance(error, MemoryError | torch.OutOfMemoryError)
            if not is_full and "can't allocate memory" not in str(error):
                raise
            raise out_of_memory_error(self.recipe, (1, length), self.args.device) from error
        finally:
            model.zero_grad()
            model.train(was_training)
        self._rehearsed = length

    def _rehearse_groups(self, length: int) -> Grouping:
        """How records of at most `length` tokens will share passes, if they can."""
        grouping = plan_grouping(length, self._trained, most=self._micro_batches.size)
        obstacle = find_obstacle(self.recipe.model)
        if obstacle is None and grouping.widths:
            width = grouping.widths[-1]
            records = [self.recipe.make_up(width - 1)] * grouping.count_fitting(width)
            try:
                # A narrower pass has no more tokens, but the gradients of more records.
                with self._reserve_memory(gradients=grouping.size):
                    self._differentiate(records, width)
            except Exception as error:
                obstacle = f"a pass over made-up records failed with {error!r}"
        if obstacle is not None and self.is_world_process_zero():
            log(f"each record gets a pass of its own, which is slower for short texts: {obstacle}")
        return grouping if obstacle is None else Grouping()

    @contextlib.contextmanager
    def _reserve_memory(self, gradients: int = 0) -> Iterator[None]:
        """A step also holds the sum of the gradients, and AdamW's two moments."""
        assert self.optimizer is not None
        reserved = [
            torch.zeros_like(weight, dtype=torch.float32)
            for weight in self._trained
            for _ in range(1 if self.optimizer.state.get(weight) else 3)
        ]
        reserved.append(torch.zeros(gradients, sum(one.numel() for one in self._trained)))
        yield
        reserved.clear()

    @property
    def _trained(self) -> list[Tensor]:
        assert self.optimizer is not None
        return list_trained(self.optimizer)

    def begin_counting(self, split: Split, label: str) -> None:
        """Start the counts of a task that works on `split`; `label` names it in data.log."""
        self._current, self._label, self._failures = split, label, []
        publish_counts(split, failed=0)

    def plan_round(self, rnd: Round, records: Records, tuning: Tuning) -> None:
        """Set the records, the length and the learning rates of the next round."""
        assert self.optimizer is not None
        _check_unset(duration=tuning.seconds, packing=tuning.packing, fsdp=tuning.fsdp)
        self.train_dataset, self._patients_per_step = records, tuning.batch_size
        self.args.max_steps, self.args.num_train_epochs = tuning.steps or -1, tuning.epochs

        def scale(step: int) -> float:
            # The steps of an epoch follow from the noisy patient count, which is drawn later.
            steps = self.state.max_steps
            before = (rnd.number - 1) * steps
            return tuning.scale_learning_rate(before + step, tuning.rounds * steps)

        for group in self.optimizer.param_groups:
            group["initial_lr"] = tuning.learning_rate
        self.lr_scheduler = LambdaLR(self.optimizer, scale)

    def get_total_train_batch_size(self, args: Any) -> int:
        return self._patients_per_step

    def add_to_step(self, steps: PrivateSteps, indices: Sequence[int]) -> Iterator[Tensor]:
        """Add the gradients of these records to the step, and yield the losses of each pass.

        A record whose pass fails counts as zero, because the coordinator chooses the model, and
        must not learn from a failure who was drawn.
        """
        data: Any = self.train_dataset
        records = [data[index] for index in indices]
        for positions, width in self._grouping.split(records):
            yield from self._add_pass(steps, [records[at] for at in positions], width)

    def _add_pass(
        self, steps: PrivateSteps, records: Sequence[Record], width: int | None
    ) -> Iterator[Tensor]:
        steps.begin_pass()
        try:
            with discard_output():  # a warning of the allocator would tell the record's length
                gradients, losses = self._differentiate(records, width)
        except Exception as error:
            if len(records) == 1:
                self._skip_record(error)
                return
        else:
            steps.add(gradients)
            del gradients
            yield losses
            return
        # With the same width, the other records get exactly the gradients that they would have had.
        for record in records:
            yield from self._add_pass(steps, [record], width)

    def _differentiate(
        self, records: Sequence[Record], width: int | None
    ) -> tuple[list[Tensor], Tensor]:
        """Each record's gradients and mean loss, for a pass of `Grouping.split`."""
        recipe, trained = self.recipe, self._trained
        if width is not None:
            return differentiate_rows(recipe, pad_group(records, width), trained)
        for weight in trained:
            weight.grad = None
        with self.accelerator.autocast(), self.compute_loss_context_manager():
            loss = self._compute_mean_loss(self._prepare_inputs(pad_records(records)))
        loss.backward()
        return take_gradients(trained), loss.detach().reshape(1)

    def _compute_mean_loss(self, inputs: Batch) -> Any:
        targets = self.recipe.count_targets(inputs).sum()
        compute = functools.partial(self.compute_loss, self.model, num_items_in_batch=targets)
        batches = self._micro_batches
        if len(inputs["labels"]) == 1:
            return compute(batches.widen(inputs))
        # A record with many rows must not need more memory than the rehearsal has tried, so the
        # backward pass computes the activations of each part again.
        parts = split_batch(inputs, size=None, tokens=self._rehearsed, widths=batches.round_width)
        if len(parts) == 1:
            return compute(batches.widen(inputs))
        return sum(checkpoint(compute, part, use_reentrant=False) for part in parts)

    def _skip_record(self, error: Exception) -> None:
        """Count a pass that has failed. The error's text may tell the record's length."""
        self._failures.append(type(error).__name__)

    def log(self, logs: dict[str, float], start_time: float | None = None) -> None:
        """All ranks call this after a round's last step, and before they submit."""
        if self.state.global_step >= self.state.max_steps:
            self._report_failures()
        super().log(logs, start_time)

    def plan_evaluation(self, tuning: Tuning) -> None:
        """`_add_records` halves a micro-batch that does not fit."""

    def measure(self, records: Records) -> dict[str, Any]:
        if not len(records):
            return {"samples": 0}
        with discard_output():
            metrics = super().measure(records)
        self._report_failures()
        return metrics

    def _add_records(self, sums: Sums, records: Sequence[Record]) -> None:
        """Leave out the records that fail, so that this rank still meets the others."""
        found = self.recipe.create_sums()
        try:
            super()._add_records(found, records)
        except Exception as error:
            if len(records) == 1:
                self._skip_record(error)
                return
        else:
            sums += found
            return
        middle = len(records) // 2
        for half in filter(None, (records[:middle], records[middle:])):
            self._add_records(sums, half)

    def _report_failures(self) -> None:
        """Tell the data's owner how many passes have failed on all ranks; collective."""
        assert self._current is not None
        own = torch.tensor(len(self._failures), device=self.args.device)
        failed = int(self.accelerator.reduce(own, "sum"))
        publish_counts(self._current, failed)
        if failed:
            cause = f" ({self._failures[0]})" if self._failures else ""
            line = f"passes over a record that failed and counted as zero: {failed}{cause}"
            log_locally(self._task, f"{self._label}: ", line)


def _check_unset(**fields: object) -> None:
    """Refuse what the operator refuses too, because a site cannot rely on the coordinator."""
    for name, value in fields.items():
        if value:
            message = f"a privacy budget does not work with recipe.{name}; remove it"
            raise ContractError("BudgetUnsupported", message)
