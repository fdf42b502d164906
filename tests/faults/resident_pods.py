"""Runs the processes of resident pods: the real hub, and the participants' real connections.

The fork server starts hub and participants with the name of the scenario. The scenario gives the
outcome of each task; everything else in the processes of hub and participants is fedtrain's own
code.
"""

import json
import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fedtrain import contract
from fedtrain.aggregation import entrypoint
from fedtrain.contract import Exit, Message, ParticipantTask
from fedtrain.hub import resident_client
from fedtrain.hub import server as hubs
from tests.faults.scenarios import SCENARIOS, Outcome, result

DISRUPTED = 99
"""Exit code of a process whose pod is lost."""

FOREVER = 3600.0


def hub(scenario: str) -> int:
    """Do the task of the prepare role, then run as the training's hub.

    Environment variables contain the task and the hub's address.
    """

    def attempted(environment: Mapping[str, str]) -> tuple[Exit, Message]:
        told = json.loads(environment[contract.TASK_ENV])
        if told["role"] == "prepare":
            return entrypoint.try_task(environment)
        outcome = SCENARIOS[scenario].outcome(told)
        time.sleep(_lasting(outcome))
        if outcome.code:
            return Exit(outcome.code), Message(reason=outcome.reason, message="as it was written")
        return Exit.OK, Message(result=result(told, outcome))

    code, message = entrypoint.try_task(os.environ)
    if code is not Exit.OK:
        print(message, flush=True)
        return int(code)
    hubs.run_hub(os.environ, message, attempted)
    return 0


def participant(scenario: str) -> int:
    """Do the participant's tasks one after the other until the hub says that no more tasks will
    come.
    """
    task: ParticipantTask | None = _own_task()
    assert task is not None, "its Job was made for a task"
    root = Path(os.environ[contract.ROOT_ENV])
    line = resident_client.connect(root, task)
    assert line is not None, "a resident participant has a hub"
    while task is not None:
        told: dict[str, Any] = json.loads(contract.encode_task(task))
        outcome = SCENARIOS[scenario].outcome(told)
        line.report_ready(task)
        time.sleep(_lasting(outcome))
        if outcome.disrupted or outcome.code:
            return DISRUPTED if outcome.disrupted else outcome.code
        line.report_done(task, result(told, outcome))
        task = line.next_task()
    return 0


def _own_task() -> ParticipantTask:
    task = contract.decode_task(os.environ[contract.TASK_ENV])
    assert isinstance(task, ParticipantTask), "this is not the hub"
    return task


def _lasting(outcome: Outcome) -> float:
    """Seconds that the task takes.

    A participant's process cannot read FederatedRounds, so a task with `seen` takes long enough to
    appear in the FederatedRound.
    """
    if outcome.seen:
        return 1.2
    return FOREVER if outcome.seconds is None else outcome.seconds
