"""Moves a Trainer's learning rate schedule to the step at which a round begins."""

import warnings
from typing import Any

from torch.optim.lr_scheduler import LambdaLR

from fedtrain.errors import ContractError


def seek(scheduler: Any, step: int) -> None:
    """Set a learning rate schedule to its state after `step` steps, forwards or backwards."""
    if not isinstance(scheduler, LambdaLR):
        raise ContractError(
            "BadSchedule",
            f"{type(scheduler).__name__} does not work in a federation: the learning rate must "
            "depend on the step alone; use another lr_scheduler_type, or a LambdaLR",
        )
    scheduler.last_epoch = step - 1
    with warnings.catch_warnings():  # torch warns if the optimizer has not made a step yet
        warnings.simplefilter("ignore", UserWarning)
        scheduler.step()  # the scheduler sets the learning rates, which a reset may have changed
