"""Trains a Trainer's model with DP-SGD for each person, in place of `trainer.train()`.

Each drawn person gets a forward and a backward pass of their own (`rnd.private`), with the
Trainer's collator, `compute_loss`, autocast, optimizer and schedule.
`train()` itself cannot be private: it divides the loss by the tokens of all people in a step, and
DDP adds up the ranks' gradients before they are clipped. All ranks make equally many passes, so
`compute_loss` may gather metrics, as TRL's does.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch
from torch.utils.data import DataLoader, IterableDataset
from transformers import Trainer, TrainerState

from fedtrain import compat
from fedtrain.errors import ContractError
from fedtrain.hf.lr_schedule import seek
from fedtrain.hf.private_checks import check_trainer
from fedtrain.hf.private_log import ScratchLog
from fedtrain.log import log
from fedtrain.participant.round import Round
from fedtrain.privacy.dpsgd.record_gradients import take_gradients

Patients = str | Callable[[Any], Iterable[Any]] | None
"""A column of the train_dataset, a function from that dataset to the id of each record, or None if
nobody has two records."""


def train_round(trainer: Trainer, rnd: Round, patients: Patients, every: int | None = None) -> None:
    """Train and submit a round, or the rest of an interrupted one; collective.

    Args:
        every: The steps of each round, in one schedule of `max_steps` steps. With None, the
            arguments say how long a round is, and each round has a schedule of its own.
    """
    check_trainer(trainer)  # again, because before_round may have changed it
    args: Any = trainer.args
    data = _check_data(trainer.train_dataset)
    _enable_checkpointing(trainer.model, args)
    steps = every or args.max_steps
    length: dict[str, Any] = {"steps": steps} if steps > 0 else {"epochs": args.num_train_epochs}
    model, _, loader = rnd.private(
        trainer.model,
        trainer.optimizer,
        _build_loader(trainer, data),
        patients=_read_patients(data, patients),
        batch=trainer.get_total_train_batch_size(args),
        microbatch=1,
        **length,
    )
    planned = len(loader)
    progress = rnd.resume(optimizer=trainer.optimizer)
    first, total = ((rnd.number - 1) * every, args.max_steps) if every else (0, planned)
    _begin_schedule(trainer, first + planned - len(loader), total)
    losses = _LossLog(trainer, rnd, first + planned, progress.get("losses", [0.0, 0.0]))
    model.train()
    for own, ends_step in _take_steps(trainer, loader):
        if own is not None:
            losses.add(own)
        if ends_step:
            trainer.state.global_step += 1
            loss = losses.end_step()
            rnd.report(trainer.state.global_step - first, planned, loss=loss)
            seek(trainer.lr_scheduler, trainer.state.global_step)
            rnd.step(losses=losses.totals)
        else:
            rnd.alive()
    model.zero_grad()
    rnd.submit(samples=len(data), steps=planned, metrics=losses.metrics())


def _take_steps(trainer: Trainer, loader: Any) -> Iterator[tuple[torch.Tensor | None, bool]]:
    """After each pass, yield its loss if that counts, and whether the pass has ended a step."""
    for inputs in loader.iterate_passes():
        batch = loader.waiting
        loss = None if inputs is None else _backpropagate(trainer, trainer.model, inputs)
        loader.finish_pass(None if loss is None else take_gradients(loader.steps.trained))
        yield loss if batch.counts else None, batch.last


def _backpropagate(trainer: Trainer, model: Any, inputs: Any) -> torch.Tensor:
    """Compute the gradient of one record's loss, which depends on no other record."""
    with trainer.accelerator.autocast(), trainer.compute_loss_context_manager():
        prepared = compat.PREPARE_INPUTS.get(trainer)(inputs)
        loss: Any = trainer.compute_loss(model, prepared, num_items_in_batch=None)
    loss.backward()
    detached: torch.Tensor = loss.detach()
    return detached


def _check_data(data: Any) -> Any:
    if isinstance(data, IterableDataset) or not hasattr(data, "__len__"):
        raise ContractError(
            "DataUnsupported",
            f"a privacy budget cannot draw people from a {type(data).__name__}; pass a "
            "train_dataset with a length, without streaming",
        )
    if "seq_lengths" in getattr(data, "column_names", ()):
        raise ContractError(
            "DataUnsupported",
            "the train_dataset is packed (it has seq_lengths), which puts several people into "
            "one sequence; with a privacy budget, pass the records unpacked",
        )
    return data


def _read_patients(data: Any, patients: Patients) -> list[Any] | None:
    """The person's id for each record, read after TRL has filtered and shuffled the records."""
    if patients is None:
        return None
    if callable(patients):
        ids: Any = patients(data)
    elif hasattr(data, "column_names"):
        if patients not in data.column_names:
            raise _missing_column(patients)
        ids = data.with_format(None)[patients]
    else:
        try:
            ids = [data[index][patients] for index in range(len(data))]
        except KeyError, TypeError:
            raise _missing_column(patients) from None
    return [each.tolist() if hasattr(each, "tolist") else each for each in ids]


def _missing_column(name: str) -> ContractError:
    message = f"patients={name!r}: the trainer's train_dataset has no such column"
    return ContractError("BadPatients", f"{message}; keep it when you prepare the data")


def _build_loader(trainer: Trainer, data: Any) -> DataLoader[Any]:
    """A loader that collates as the Trainer's does; `rnd.private` replaces its sampler."""
    args, collator = trainer.args, trainer.data_collator
    if hasattr(data, "column_names"):
        data = compat.REMOVE_COLUMNS.get(trainer)(data, description="training")
    else:
        collator = compat.WRAP_COLLATOR.get(trainer)(collator, description="training")
    return DataLoader(
        data,
        collate_fn=collator,
        num_workers=args.dataloader_num_workers,
        prefetch_factor=args.dataloader_prefetch_factor,
        multiprocessing_context=args.dataloader_multiprocessing_context,
        pin_memory=args.dataloader_pin_memory and args.device.type == "cuda",
    )


def _enable_checkpointing(model: Any, args: Any) -> None:
    """Do what `train()` does for activation checkpointing."""
    if args.activation_checkpointing:
        options = dict(args.activation_checkpointing_kwargs or {})
        own = {key: options.pop(key) for key in ("every_n_layers", "offload") if key in options}
        # A model of another library may have only the deprecated name, which `train()` accepts.
        enable = getattr(model, "activation_checkpointing_enable", None)
        (enable or model.gradient_checkpointing_enable)(options or None, **own)


def _begin_schedule(trainer: Trainer, step: int, total: int) -> None:
    """Set the Trainer's state and learning rate to `step` of `total` steps."""
    trainer.state = TrainerState(
        global_step=step,
        max_steps=total,
        is_local_process_zero=trainer.is_local_process_zero(),
        is_world_process_zero=trainer.is_world_process_zero(),
    )
    trainer.state.compute_steps(trainer.args, total)  # type: ignore[no-untyped-call]
    if compat.OWNS_SCHEDULER.get(trainer):  # it was made for an earlier round
        trainer.lr_scheduler = None
    seek(trainer.create_scheduler(total), step)


class _LossLog:
    """Averages the losses of the drawn people over all ranks, for the files on the scratch.

    last: the round's last step. totals: the sum and the number of the round's losses so far.
    """

    def __init__(self, trainer: Trainer, rnd: Round, last: int, totals: list[float]) -> None:
        self._trainer, self._round, self._last = trainer, rnd.number, last
        self.totals = self._logged = totals
        self._step = torch.zeros(2, device=trainer.args.device)
        for callback in trainer.callback_handler.callbacks:
            if isinstance(callback, ScratchLog):
                callback.round = rnd.number

    def add(self, losses: torch.Tensor) -> None:
        finite = losses[losses.isfinite()]  # a record without labels has the loss NaN
        self._step[0] += finite.sum().item()
        self._step[1] += len(finite)

    def end_step(self) -> float | None:
        """Add the ranks' losses to the totals, log them if it is time to, and return their mean;
        collective."""
        trainer, state = self._trainer, self._trainer.state
        losses, count = trainer.accelerator.reduce(self._step, "sum").tolist()
        self._step.zero_()
        self.totals = [self.totals[0] + losses, self.totals[1] + count]
        is_due = trainer.args.logging_strategy == "steps" and (
            state.global_step % state.logging_steps == 0
            or (state.global_step == 1 and trainer.args.logging_first_step)
        )
        if is_due or state.global_step == self._last:
            trainer.log(self._average(self._logged) | {"learning_rate": self._learning_rate()})
            self._logged = self.totals
            if state.is_world_process_zero:
                log(f"round {self._round}, private step {state.global_step} of {state.max_steps}")
        return losses / count if count else None

    def metrics(self) -> dict[str, float]:
        return self._average([0.0, 0.0])

    def _average(self, since: list[float]) -> dict[str, float]:
        losses, count = self.totals[0] - since[0], self.totals[1] - since[1]
        return {"loss": losses / count} if count else {}

    def _learning_rate(self) -> float:
        assert self._trainer.lr_scheduler is not None
        return float(self._trainer.lr_scheduler.get_last_lr()[0])
