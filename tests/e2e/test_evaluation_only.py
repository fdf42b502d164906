"""`rounds: 0` on a real cluster evaluates a stored model and trains nothing."""

import pytest

from devcluster import report, stack
from tests.support.e2e import NAMESPACE, a_federation, reaches, record_of, status_of

pytestmark = [pytest.mark.cluster, pytest.mark.release]


@pytest.fixture(scope="module")
def trained(installed: str) -> dict:
    stack.apply(a_federation("to-score", installed, rounds=1, evaluation={}))
    return reaches("to-score", "Succeeded")


@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_a_stored_model_gets_the_scores_that_it_had(installed: str, trained: dict, pods: str):
    name = f"score-{pods.lower()}"
    model = {"claimName": "to-score-exchange", "path": trained["globalModel"]["path"]}
    federation = a_federation(name, installed, rounds=0, model=model, pods=pods)
    stack.apply(federation)
    status = reaches(name, "Succeeded")
    assert (status["reason"], status["round"]) == ("EvaluationDone", 0)
    assert status["metrics"] == trained["metrics"] != {"mean": 0}
    scores = {one["name"]: one["metrics"] for one in record_of(name, 0)["status"]["evaluation"]}
    assert scores == dict.fromkeys(("north", "south", "west"), pytest.approx(trained["metrics"]))
    jobs = stack.get("jobs", "-n", NAMESPACE, "-l", f"fedtrain.dev/training={name}")["items"]
    roles = {job["metadata"]["labels"]["fedtrain.dev/role"] for job in jobs}
    assert roles.isdisjoint({"train", "aggregate"})

    federation["spec"]["rounds"] = 2
    with pytest.raises(report.DevclusterError, match="from or to 0"):
        stack.apply(federation)
    assert status_of(name)["progress"] == "0/0"
