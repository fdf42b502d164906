"""On a real cluster, the counts of 1,000 labels give scikit-learn's scores on all records."""

import pytest

from devcluster import stack
from tests.support.counting import SCRIPT, score_together
from tests.support.e2e import a_federation, publish_script, reaches

pytestmark = [pytest.mark.cluster, pytest.mark.release]


@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_a_thousand_labels_give_exact_totals(installed: str, pods: str) -> None:
    name = f"counts-{pods.lower()}"
    publish_script("counts", SCRIPT)
    participants = [
        {"name": who, "trainer": {"env": [{"name": "NAME", "value": who}]}} for who in ("a", "bbb")
    ]
    spec = {"rounds": 1, "pods": pods, "evaluation": {"baselines": ["Initial"]}}
    stack.apply(a_federation(name, installed, script="counts", participants=participants, **spec))
    status, together = reaches(name, "Succeeded"), score_together({"a": 2, "bbb": 2})
    assert status["metrics"] == pytest.approx(together | {"loss": 2.5}, abs=1e-12)
    assert status["fromCounts"] == sorted(together)
    initial = status["baselines"]["fromCounts"]["initial"]
    assert initial == pytest.approx(score_together({"a": 0, "bbb": 0}))
