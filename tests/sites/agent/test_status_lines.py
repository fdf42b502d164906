"""The lines of `fedtrain site run` say what happens to a piece of work now."""

from fedoperator.protocol.listing import OfferedTask
from fedoperator.sites.agent import status_lines
from fedoperator.sites.agent.steps import TaskState, next_step
from fedoperator.sites.records.consent import blockers
from tests.support.sites.offers import an_offer

REFUSALS = ("the data owner has refused this training",)


def shown(state: str) -> str:
    """The line that the agent prints about refused work whose state at the gateway is `state`."""
    work = TaskState(
        offered=OfferedTask(offer=an_offer(), state=state),
        blockers=[blockers.build(blockers.Reason.REFUSED, REFUSALS[0])],
    )
    return status_lines.format_status("id", work, next_step(work), "--out site")


def test_only_work_that_is_not_over_waits_for_consent() -> None:
    assert shown("Pending").partition(" is waiting for consent: ")[2].startswith(REFUSALS[0])
    assert shown("Succeeded") == ""
