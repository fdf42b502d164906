"""A recipe with a privacy budget: `fedtrain.hf` takes the steps, and no record can fail one."""

import functools
from collections.abc import Sequence
from typing import Any

import torch
from torch.optim.lr_scheduler import LambdaLR
from torch.utils.checkpoint import checkpoint
from transformers import Trainer

from fedtrain.common.silence import discard_output
from fedtrain.contract import ParticipantTask
from fedtrain.errors import ContractError
from fedtrain.participant.round import Round
from fedtrain.recipes.data import Split
from fedtrain.recipes.training.batches import Batch, Record, Records, pad_records, split_batch
from fedtrain.recipes.training.private_data import log_locally, publish_counts
from fedtrain.recipes.training.recipe import Sums
from fedtrain.recipes.training.settings import Tuning
from fedtrain.recipes.training.trainer import RecipeTrainer


class PrivateRecipeTrainer(RecipeTrainer):
    """Gives `fedtrain.hf` the mean loss of one record's targets, and the round's plan."""

    # The recipe's own versions spread a step over the ranks, which `rnd.private` does here.
    training_step = Trainer.training_step
    get_train_dataloader = Trainer.get_train_dataloader

    def __init__(self, task: ParticipantTask, *given: Any, **named: Any) -> None:
        _check_unset(packing=named.get("packing"), fsdp=named.get("fsdp"))
        super().__init__(*given, **named)
        for callback in list(self.callback_handler.callbacks):
            self.remove_callback(callback)
        self.data_collator = pad_records
        self.args.remove_unused_columns = False
        self._task = task
        self._rehearsed = 0
        self._current: Split | None = None
        self._label = ""
        self._failures: list[str] = []

    def rehearse(self, tuning: Tuning) -> None:
        """Make the passes of the most demanding record, so that no real one is the first to fail.

        Raises ContractError (OutOfMemory).
        """
        length = self.recipe.limit_length(tuning.max_length)
        if length <= self._rehearsed:
            return
        model: Any = self.model
        was_training = model.training
        try:
            # BigBird changes its attention for good when it first meets a short record.
            self._backpropagate_made_up(2)
            self._backpropagate_made_up(length)
        except (MemoryError, RuntimeError) as error:
            # A failed allocation on the CPU has no class of its own.
            is_full = isinstance(error, MemoryError | torch.OutOfMemoryError)
            if not is_full and "can't allocate memory" not in str(error):
                raise
            raise ContractError(
                "OutOfMemory",
                f"a made-up record of {length} tokens does not fit into memory; lower "
                "recipe.maxLength, or set recipe.gradientCheckpointing or recipe.quantization",
            ) from error
        finally:
            model.zero_grad()
            model.train(was_training)
        self._rehearsed = length

    def _backpropagate_made_up(self, length: int) -> None:
        model: Any = self.model
        assert self.optimizer is not None
        # A step also holds the sum of the gradients, and AdamW's two moments.
        reserved = [
            torch.zeros_like(weight, dtype=torch.float32)
            for weight in model.parameters()
            if weight.requires_grad
            for _ in range(1 if self.optimizer.state.get(weight) else 3)
        ]
        batch = self._prepare_inputs(pad_records([self.recipe.make_up(length)]))
        model.train()
        with self.accelerator.autocast(), self.compute_loss_context_manager():
            loss = self.compute_loss(model, batch)
        loss.backward()
        reserved.clear()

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

    def compute_loss(
        self, model: Any, inputs: Batch, return_outputs: bool = False, num_items_in_batch: Any = 1
    ) -> Any:
        targets = self.recipe.count_targets(inputs)
        compute = functools.partial(super().compute_loss, model, num_items_in_batch=targets)
        if len(inputs["labels"]) == 1:
            return compute(inputs)
        # A record with many rows must not need more memory than the rehearsal has tried, so the
        # backward pass computes the activations of each part again.
        parts = split_batch(inputs, size=None, tokens=self._rehearsed)
        if len(parts) == 1:
            return compute(inputs)
        return sum(checkpoint(compute, part, use_reentrant=False) for part in parts)

    def skip_record(self, error: Exception) -> None:
        """Count a pass that has failed. The error's text may tell the record's length."""
        self._failures.append(type(error).__name__)

    def log(self, logs: dict[str, float], start_time: float | None = None) -> None:
        """All ranks call this after a round's last step, and before they submit."""
        if self.state.global_step >= self.state.max_steps:
            self._report_failures()
        super().log(logs, start_time)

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
                self.skip_record(error)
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
