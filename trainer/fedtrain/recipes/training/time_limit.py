"""Ends a round after `duration`, at the same step on all ranks."""

from time import monotonic
from typing import Any

import torch
from transformers import TrainerCallback


class TimeLimit(TrainerCallback):
    """Measures a round's training time, and stops the Trainer after the step that reaches `limit`.

    All ranks use the time of rank 0, because they must agree on the last step and on the learning
    rates. `seconds` includes the time before the checkpoint from which the round resumed.
    """

    def __init__(self) -> None:
        self.limit: float | None = None
        self.seconds = 0.0
        self._start = 0.0

    @property
    def is_over(self) -> bool:
        return self.limit is not None and self.seconds >= self.limit

    def state_dict(self) -> dict[str, Any]:
        return {"seconds": self.seconds}

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        self.seconds = saved["seconds"]

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._start = monotonic() - self.seconds

    def on_optimizer_step(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # The scheduler comes next, and reads the time.
        if self.limit is None:
            return
        seconds = torch.tensor(monotonic() - self._start, dtype=torch.float64, device=args.device)
        if args.world_size > 1:
            torch.distributed.broadcast(seconds, src=0)
        self.seconds = seconds.item()
        control.should_training_stop |= self.is_over
