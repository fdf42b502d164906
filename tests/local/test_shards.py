"""If several processes (shards) do one aggregation, `fedtrain run` takes the outcome from one of
them.
"""

import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fedoperator.rounds.observed import Failure, WorkloadState, WorkloadStatus
from fedoperator.rounds.workloads import Workload
from fedoperator.runtime.executor import Executor
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.processes import Command
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import MESSAGE_ENV, Exit, Message, Role
from tests.support.resources.jobs import workloads_of
from tests.support.rounds.simulator import a_cluster

pytestmark = pytest.mark.processes

SHARD = """
import os, sys, time
time.sleep(float(sys.argv[1]))
open(os.environ["FEDTRAIN_TERMINATION_LOG"], "w").write(sys.argv[3])
sys.exit(int(sys.argv[2]))
"""
End = tuple[float, int, Message]
"""The end of a shard's process: seconds until its end, exit code, and termination message."""


class Scripted(Machine):
    """A `Machine` that runs a script in place of each shard; the scripts end as `ends` says."""

    ends: tuple[End, ...] = ()

    def build_commands(self, workload: Workload, uid: str) -> list[Command]:
        logs = self.log_paths(workload.name, workload.nodes)
        return [
            Command(
                arguments=[sys.executable, "-c", SHARD, str(after), str(code), said],
                environment={MESSAGE_ENV: str(self.message_path(workload.name, node))},
                folder=self.folder.root,
                log=logs[node],
            )
            for node, (after, code, message) in enumerate(self.ends)
            for said in [message.encode().decode()]
        ]


@pytest.fixture
def ended(tmp_path: Path) -> Iterator[object]:
    """A function that runs an aggregation whose processes end as given, and returns its outcome as
    a `Child`.
    """
    folder = RunDir(tmp_path)
    made: list[Executor] = []

    def end(*ends: End) -> WorkloadStatus:
        machine = type("Shards", (Scripted,), {"ends": ends})
        spec = {"shards": len(ends)}
        cluster = a_cluster(rounds=1).edit_spec(aggregation=spec)
        children = Executor(folder, machine(folder=folder, scripts=tmp_path, claims={}), jobs=1)
        made.append(children)
        children.create(workloads_of(cluster)[Role.AGGREGATE])
        until = time.monotonic() + 30
        while not (child := children.observe().workloads[0]).finished:
            assert time.monotonic() < until, "the aggregation does not end"
            children.poll()
            time.sleep(0.01)
        return child

    with folder.lock():
        yield end
        for children in made:
            children.stop()


WHOLE = Message(result={"digest": "sha256:0", "verdicts": "..."})
NOTHING = Message()
FEW = Message(reason="TooFewAccepted", message="1 of 2", result={"verdicts": ".N"})


def test_on_success_the_first_shard_decides_in_any_order(ended) -> None:
    child = ended((0.3, 0, WHOLE), (0.0, 0, NOTHING), (0.0, 0, NOTHING))
    assert (child.state, child.result) == (WorkloadState.SUCCEEDED, dict(WHOLE.result))


def test_on_failure_the_shard_that_failed_first_decides(ended) -> None:
    child = ended((30.0, 0, WHOLE), (0.0, int(Exit.VERDICTS), FEW))
    assert (child.state, child.failure) == (WorkloadState.FAILED, Failure.VERDICTS)
    assert (child.problem.reason, child.result) == ("TooFewAccepted", dict(FEW.result))


def test_a_shard_whose_part_is_final_does_not_hide_a_later_failure(ended) -> None:
    full = Message(reason="ExchangeFull", message="no room")
    child = ended((0.3, int(Exit.EXCHANGE), full), (0.0, 0, NOTHING))
    assert (child.failure, child.problem.reason) == (Failure.FREE, "ExchangeFull")
