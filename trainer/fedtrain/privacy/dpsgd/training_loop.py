"""The loop of `rnd.train_privately`, in which the script's loss only ever sees one record."""

import math
import warnings
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import torch
from torch import nn
from torch.utils.data import DataLoader

from fedtrain import compat
from fedtrain.errors import ContractError
from fedtrain.log import log
from fedtrain.privacy.dpsgd.datasets import Stacked, read_each
from fedtrain.privacy.dpsgd.plain_training import PlainSteps
from fedtrain.privacy.dpsgd.record_gradients import Loss, RecordGradients
from fedtrain.privacy.dpsgd.steps import PrivateSteps, list_trained


def check_model(model: Any, optimizer: Any) -> None:
    """Raises ContractError unless this process can compute a record's whole gradient by itself."""
    wrappers = (nn.parallel.DistributedDataParallel, nn.DataParallel)
    if isinstance(model, wrappers) or hasattr(model, compat.COMPILED_MODULE.name):
        message = f"the model is wrapped in {type(model).__name__}"
        remedy = "pass the plain module, because fedtrain sums the ranks' gradients itself"
        raise ContractError("ModelUnsupported", f"{message}; {remedy}")
    if not isinstance(model, nn.Module) or any(
        hasattr(p, "placements") for p in model.parameters()
    ):
        message = "private training needs a torch module that is not sharded"
        raise ContractError("ModelUnsupported", message)
    if not isinstance(optimizer, torch.optim.Optimizer):
        message = f"a {type(optimizer).__name__} is not a torch.optim.Optimizer"
        raise ContractError("OptimizerUnsupported", message)
    if set(map(id, model.parameters())).isdisjoint(map(id, list_trained(optimizer))):
        message = "the optimizer trains no parameter of the model; pass it model.parameters()"
        raise ContractError("OptimizerUnsupported", message)


def train(
    model: nn.Module,
    source: DataLoader[Any],
    steps: PrivateSteps | PlainSteps,
    *,
    loss: Loss,
    microbatch: int | None,
    on_pass: Callable[[], None],
    on_step: Callable[[torch.Tensor | None], None],
) -> float:
    """Take the remaining steps; collective. Returns the mean of their finite losses, or NaN.

    on_step: gets the mean loss of this rank's records in the step, if it had any.
    """
    ranks, is_private = steps.ranks, isinstance(steps, PrivateSteps)

    def explain(error: Exception) -> None:
        # The text of an error may quote a record.
        why = "run the script without a budget to see why" if is_private else str(error)[:300]
        if ranks.rank == 0:
            log(f"vmap cannot run this loss, so each record gets a slower pass of its own: {why}")

    gradients = RecordGradients(model, steps.trained, loss, microbatch=microbatch, explain=explain)
    shares = (steps.divide(steps.draw())[ranks.rank] for _ in range(steps.planned - steps.taken))
    losses: list[torch.Tensor] = []
    hidden = steps.hide_output() if isinstance(steps, PrivateSteps) else nullcontext()
    with torch.set_grad_enabled(True), warnings.catch_warnings(), hidden:
        warnings.filterwarnings("ignore", "There is a performance drop")  # vmap loops by itself
        for stacks in read_each(source, Stacked(source), shares, is_secret=is_private):
            before = len(losses)
            for stack in stacks:
                steps.begin_pass()
                for each, own in gradients.compute(stack):
                    steps.add(each)
                    if isinstance(steps, PrivateSteps):
                        steps.restore_model()  # a stack may take several passes
                    losses.append(own)
                    on_pass()
                    del each  # so that the next gradients can reuse its memory
            steps.finish()
            torch.clear_autocast_cache()  # an autocast around this call keeps the old weights
            on_step(torch.cat(losses[before:]).nanmean() if losses[before:] else None)
    return _average(losses, steps)


def _average(losses: list[torch.Tensor], steps: PrivateSteps | PlainSteps) -> float:
    own = torch.cat(losses).double() if losses else torch.zeros(0)
    finite = own[own.isfinite()]
    totals = steps.ranks.gather((float(finite.sum()), len(finite)))
    count = sum(count for _, count in totals)
    return sum(total for total, _ in totals) / count if count else math.nan
