"""Runs the baseline Alone or a fine-tuning although the task has a privacy budget.

Both train without noise, so nothing of them may leave the participant. The script gets the task
without its budget and trains as usual, but it publishes into a folder on the scratch volume, prints
into a file there, and has no hub that could give it another task. However it ends, the launcher
then publishes the same receipt. The files are listed in `fedtrain.contract.local_only`.
"""

import contextlib
import json
import os
import shutil
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from fedtrain import contract
from fedtrain.contract import Exit, Message, ParticipantTask, Role
from fedtrain.errors import ContractError, ExchangeError, TryAgain, is_disk_full
from fedtrain.files import publication
from fedtrain.log import log
from fedtrain.supervisor import owner_notes
from fedtrain.supervisor.outcome import TERMINATED, Verdict

RunCommand = Callable[[ParticipantTask, Path, dict[str, str]], Verdict]
"""Runs the script for a task, its output folder and an environment."""


def run(task: ParticipantTask, output: Path, run_command: RunCommand) -> Verdict:
    """Run the task, keep its result or error, and acknowledge it in `output`.

    Only a signal from outside, or a fault that shows before the script starts, ends it otherwise.
    Raises ContractError (NoScratch), TryAgain and ExchangeError.
    """
    home = _locate_home(task)
    work = home / contract.LOCAL_ONLY_FOLDER
    plain = _remove_budget(task, work)
    environment = {name: value for name, value in os.environ.items() if name != contract.HUB_ENV}
    environment |= {contract.TASK_ENV: contract.encode_task(plain), contract.LOCAL_ONLY_ENV: "1"}
    node = int(os.environ.get("PET_NODE_RANK", "0"))
    log_file = home / f"{task.role}{f'-{node}' if node else ''}.log"
    log(f"training without noise; the log, metrics and errors stay at this participant, in {home}")
    with _redirect_output(log_file):
        verdict = run_command(plain, Path(plain.output), environment)
    if verdict.is_interrupted:
        return Verdict.failure(Exit.TRY_AGAIN, TERMINATED, "stopped by a signal before it finished")
    if node:
        return Verdict(exit=Exit.OK, message=Message(message=f"node {node} is done"))
    _keep_result(task, verdict, home, log_file)
    receipt = _acknowledge(task, output)
    shutil.rmtree(work, ignore_errors=True)
    return Verdict(exit=Exit.OK, message=Message(result=contract.parse_result(task.role, receipt)))


def _locate_home(task: ParticipantTask) -> Path:
    if not (scratch := os.environ.get(contract.SCRATCH_ENV)):
        message = "with a privacy budget, metrics stay on the scratch volume"
        raise ContractError("NoScratch", f"{message}; set scratch for {task.participant}")
    training = contract.training_folder(task.training, task.uid)
    return Path(scratch, training, task.participant).absolute()


def _remove_budget(task: ParticipantTask, work: Path) -> ParticipantTask:
    """The task as the script gets it. Its output is absolute, and so outside of the exchange."""
    number = task.round
    if task.role is Role.ALONE:
        number = contract.count_alone_rounds(number, shares_noise=task.shared_noise is not None)
    output = work / contract.output_folder(task.role, task.participant, task.round, task.attempt)
    return replace(task, round=number, output=str(output), budget=None, shared_noise=None)


@contextlib.contextmanager
def _redirect_output(file: Path) -> Iterator[None]:
    """Append all that this process and its children print to `file`. Raises TryAgain."""
    try:
        publication.make_folder(file.parent)
        target = os.open(file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
    except OSError as error:
        reason = "ScratchFull" if is_disk_full(error) else "ScratchNotWritable"
        raise TryAgain(reason, f"cannot write {file}: {error.strerror}") from error
    sys.stdout.flush()
    originals = {number: os.dup(number) for number in (1, 2)}
    try:
        for number in originals:
            os.dup2(target, number)
        yield
    finally:
        for number, original in originals.items():
            os.dup2(original, number)
            os.close(original)
        os.close(target)


def _keep_result(task: ParticipantTask, verdict: Verdict, home: Path, log_file: Path) -> None:
    """Append the metrics or the error to the role's file, and leave them for a site's agent."""
    line: dict[str, Any] = {"round": task.round, "attempt": task.attempt}
    if verdict.exit is Exit.OK:
        result = verdict.message.result
        line |= {name: result[name] for name in ("samples", "metrics", "before") if name in result}
    else:
        error = f"{verdict.message.reason}: {verdict.message.message}; see {log_file}"
        line |= {"samples": 0, "metrics": {}, "error": error}
    try:
        with (home / contract.LOCAL_RESULT_FILES[task.role]).open("a", encoding="utf-8") as file:
            file.write(json.dumps(line) + "\n")
    except OSError as failure:
        # The script may have filled the volume, so the coordinator must not learn of this either.
        line.setdefault("error", f"its result cannot be saved: {failure}")
    owner_notes.leave(task, line)


def _acknowledge(task: ParticipantTask, output: Path) -> str:
    try:
        with publication.Publication(output, label=task.role.traits.label) as new:
            return new.commit(contract.build_acknowledgement(task).to_json())
    except OSError as error:
        reason = "ExchangeFull" if is_disk_full(error) else "ExchangeNotWritable"
        raise ExchangeError(reason, f"cannot publish: {error}") from error
