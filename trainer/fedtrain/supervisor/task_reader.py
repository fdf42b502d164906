"""Reads the task that the operator gave to this process."""

import os

from fedtrain.contract import LOCAL_ONLY_ENV, TASK_ENV, ParticipantTask, decode_task
from fedtrain.errors import ContractError


def runs_local_only() -> bool:
    """Whether this process trains without noise in a training that has a privacy budget; see
    `fedtrain.supervisor.local_only`."""
    return bool(os.environ.get(LOCAL_ONLY_ENV))


def read_task() -> ParticipantTask | None:
    """This process's first task, or None outside a federation. Raises ContractError (BadTask)."""
    if TASK_ENV not in os.environ:
        return None
    try:
        task = decode_task(os.environ[TASK_ENV])
    except KeyError as error:
        raise ContractError("BadTask", f"{TASK_ENV} has no {error.args[0]}") from None
    except ValueError as error:
        raise ContractError("BadTask", str(error)) from error
    if not isinstance(task, ParticipantTask):
        kind = type(task).__name__
        raise ContractError("BadTask", f"{TASK_ENV} holds a {kind}, not a ParticipantTask")
    return task
