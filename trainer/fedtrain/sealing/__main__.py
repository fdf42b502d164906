"""`python -m fedtrain.sealing` runs a key holder's task (role OPEN)."""

import os
import sys
from pathlib import Path

from fedtrain.contract import (
    DEFAULT_MESSAGE_PATH,
    MESSAGE_ENV,
    MOUNT,
    ROOT_ENV,
    SCRATCH_ENV,
    TASK_ENV,
    Exit,
    Message,
    ParticipantTask,
    Role,
    decode_task,
    is_disk_full,
    parse_result,
)
from fedtrain.errors import ContractError, FedtrainError
from fedtrain.files import publication
from fedtrain.identity import credentials
from fedtrain.log import log
from fedtrain.sealing import key_holder


def main() -> int:
    """Do the key holder's task, write a termination message, and return the exit code."""
    try:
        text = _run_task()
        code, message = Exit.OK, Message(result=parse_result(Role.OPEN, text))
    except FedtrainError as error:
        result = error.result if isinstance(error, key_holder.UnsignedUpdates) else {}
        code = error.exit
        message = Message(reason=error.reason, message=str(error), result=result)
    except OSError as error:
        code, reason = Exit.TRY_AGAIN, "OpeningFailed"
        if is_disk_full(error):
            code, reason = Exit.EXCHANGE, "ExchangeFull"
        message = Message(reason=reason, message=str(error))
    if code is not Exit.OK:
        log(f"{message.reason}: {message.message}")
    path = Path(os.environ.get(MESSAGE_ENV, DEFAULT_MESSAGE_PATH))
    if path.exists() or MESSAGE_ENV in os.environ:
        path.write_bytes(message.encode())
    return int(code)


def _run_task() -> str:
    """Run the task in FEDTRAIN_TASK and return its receipt. Raises FedtrainError or OSError."""
    task = decode_task(os.environ[TASK_ENV])
    if not isinstance(task, ParticipantTask) or task.role is not Role.OPEN or task.roster is None:
        raise ContractError("BadTask", f"{TASK_ENV} is not a key holder's task")
    root = Path(os.environ.get(ROOT_ENV, MOUNT))
    done = publication.read_receipt_checked(root / task.output)
    if done is not None:
        return done
    identity = credentials.load_identity(task.participant, task.roster)
    scratch = os.environ.get(SCRATCH_ENV)
    if scratch is None:
        message = f"{task.participant} needs a scratch volume to record the sets that it opens"
        raise ContractError("ScratchMissing", f"{message}; add participants[].scratch")
    return key_holder.open_set(task, root, identity, Path(scratch) / "opened")


if __name__ == "__main__":
    sys.exit(main())
