"""Defaults that decide how long a round takes, which `fedtrain plan` needs to know too."""

__all__ = ["AGGREGATOR_THREADS", "HEAD_START_SHARE", "PATCH_THREADS", "choose_checkpoint_interval"]

AGGREGATOR_THREADS, PATCH_THREADS = 8, 4
"""The most threads of an aggregator's pod, and of a site that applies a patch."""

HEAD_START_SHARE = 1 / 3
"""The most of `duration` that a recipe trains before the round's global model arrives."""

_SHORTEST_SECONDS = 600.0
_TRAINING_PER_SAVING = 50


def choose_checkpoint_interval(saving_seconds: float) -> float:
    """The seconds of training between checkpoints, which then cost at most 2% of the time."""
    return max(_SHORTEST_SECONDS, _TRAINING_PER_SAVING * saving_seconds)
