"""Kills the operator at one in thirty possible points; each training must come to the same end.

`make soak` tries the other points, and adds double crashes and mixes of faults.
"""

import pytest

from tests.faults import runner
from tests.faults.runner import FaultRunner
from tests.faults.scenarios import SCENARIOS
from tests.support.tiers import for_release

pytestmark = [pytest.mark.apiserver, pytest.mark.asyncio(loop_scope="module"), pytest.mark.release]

SAMPLED = ("retry",)


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name in SAMPLED else for_release) for name in SCENARIOS],
)
async def test_the_same_end_wherever_the_operator_is_killed(faults: FaultRunner, name: str) -> None:
    undisturbed = await faults.undisturbed(name)
    assert undisturbed.wrong == []
    points = runner.a_part(runner.crash_points(name, len(undisturbed.written)), of=30)
    outcomes = [outcome async for outcome in faults.all(points)]
    assert [(str(o.point), o.point.replay, o.hit, o.wrong) for o in outcomes if o.wrong] == []
    # Some runs have fewer writes than the undisturbed run, and end before the planned kill.
    reached = sum(bool(o.hit) for o in outcomes)
    missed = len(points) - reached
    assert missed <= max(1, len(points) // 5), f"killed at {reached} of {len(points)} points"
