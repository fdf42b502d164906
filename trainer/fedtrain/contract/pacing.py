"""Defaults that decide how long a round and a stop take, which the operator needs to know too."""

import signal

AGGREGATOR_THREADS, PATCH_THREADS = 8, 4
"""The most threads of an aggregator's pod, and of a site that applies a patch."""

HEAD_START_SHARE = 1 / 3
"""The most of `duration` that a recipe trains before the round's global model arrives."""

TIME_IS_UP = signal.SIGALRM
"""The signal that makes `fedtrain.launch` give up a checkpoint before its grace period ends."""

ADVANCED = "advanced"
"""A key in the result of a failed attempt that has saved a checkpoint, unless it has a budget."""

UNSAVED = "unsaved"
"""A key in the result of a stopped launcher whose script neither saved nor submitted its round."""

_EXIT_SECONDS = 3.0
_SHORTEST_SECONDS, _SHORTEST_PRIVATE_SECONDS = 600.0, 30.0
_TRAINING_PER_SAVING = 50


def choose_checkpoint_interval(saving_seconds: float, *, has_local_noise: bool) -> float:
    """The seconds of training between checkpoints, which then cost at most 2% of the time.

    With local noise they are more frequent, because lost steps cost privacy budget too.
    """
    shortest = _SHORTEST_PRIVATE_SECONDS if has_local_noise else _SHORTEST_SECONDS
    return max(shortest, _TRAINING_PER_SAVING * saving_seconds)


def limit_saving(grace: float) -> float:
    """The seconds of a grace period for a step and its checkpoint. The launcher needs the rest."""
    return max(grace - _EXIT_SECONDS, grace / 2)
