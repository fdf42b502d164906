"""A site lets a task that measures with a privacy budget pass any limit, and sends no numbers."""

from dataclasses import replace

import pytest

from fedoperator.protocol.listing import OfferedTask
from fedoperator.rounds.observed import Problem, WorkloadState
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.outgoing_files import Output
from fedoperator.sites.agent.steps import NextStep, TaskState, next_step
from fedoperator.sites.records.consent import blockers
from fedtrain.contract import Receipt, Role
from fedtrain.privacy import ledger
from tests.support.privacy.ledger_entries import LINE
from tests.support.sites.privacy_limits import BUDGET, folder, lacks, offer, privacy, withheld
from tests.support.sites.workload_status import CHILD

__all__ = ["folder"]  # fixtures
pytestmark = [
    pytest.mark.parametrize("role", [Role.EVALUATE, Role.PERSONALIZE, Role.ALONE]),
    pytest.mark.promise,
]


def test_it_needs_no_permission_and_no_line_although_the_limit_is_used_up(
    folder: RunDir, role: Role
) -> None:
    ledger.record(folder.scratch("hospital-a"), LINE)
    privacy("limit", 0.01, "--folder", folder.root / "scratch")
    work = offer(role=role, budget=BUDGET)
    assert (lacks(folder, work), withheld(folder, work)) == ([], None)


def test_its_receipt_leaves_without_numbers_whatever_the_image_wrote(
    folder: RunDir, role: Role
) -> None:
    work = offer(role=role, budget=BUDGET)
    task = work.task
    assert task.model is not None
    empty = Receipt(
        training=task.uid,
        round=task.round,
        participant=task.participant,
        attempt=task.attempt,
        base=task.model.digest,
        digest=None,
        size=0,
        samples=0,
    )
    full = replace(empty, samples=317, steps=5, seconds=2.5, metrics={"age": 61}, before={"a": 1})
    (folder.root / work.receipt_name).write_text(full.to_json())
    assert Output.read(folder.root, folder.root, work, None).receipt == empty.to_json()
    without_budget = offer(role=role)
    assert Output.read(folder.root, folder.root, without_budget, None).receipt == full.to_json()


def test_no_report_says_how_its_workload_fares_even_if_the_budget_is_dropped_later(
    role: Role,
) -> None:
    def decide(state: WorkloadState, budget: object, *unmet: str) -> NextStep:
        work = offer(role=role, budget=budget)
        is_well = state in (WorkloadState.READY, WorkloadState.SUCCEEDED)
        problem = None if is_well else Problem(reason="OutOfMemory", message="")
        workload = replace(CHILD, key=work.key, state=state, problem=problem)
        return next_step(
            TaskState(
                offered=OfferedTask(offer=work),
                workload=workload,
                blockers=[blockers.build(blockers.Reason.NO_BUDGET, one) for one in unmet],
            )
        )

    assert decide(WorkloadState.PENDING, BUDGET) == decide(WorkloadState.READY, BUDGET)
    assert decide(WorkloadState.FAILED, BUDGET) == decide(WorkloadState.SUCCEEDED, BUDGET)
    assert decide(WorkloadState.FAILED, None) != decide(WorkloadState.SUCCEEDED, None)
    limited = "a limit is set"
    assert decide(WorkloadState.FAILED, None, limited) == decide(
        WorkloadState.SUCCEEDED, None, limited
    )
