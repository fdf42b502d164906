"""On a real cluster, `result: Best` delivers the best model after a kill of the operator."""

import pytest

from devcluster import stack
from tests.support import e2e, peak
from tests.support.e2e import NAMESPACE
from tests.support.tiers import for_release

pytestmark = [pytest.mark.cluster, for_release]


def test_the_best_model_is_delivered_after_a_kill_of_the_operator(clean_namespace, tmp_path):
    image = stack.load_controller()
    stack.install(image, namespace=NAMESPACE)
    e2e.publish_script("peak", peak.SCRIPT)
    e2e.create_claim("peak")
    usual = {"script": "peak", "quorum": {}, "participants": [{"name": "north"}]}
    spec = peak.SPEC | {"pods": "Resident", "history": 2, "output": {"claimName": "peak"}}
    stack.apply(e2e.a_federation("peak", image, **usual, **spec))
    operator = stack.get("deployment", "fedtrain", "-n", NAMESPACE)["spec"]["selector"]
    selector = ",".join(f"{key}={value}" for key, value in operator["matchLabels"].items())
    pods = stack.get("pods", "-l", selector, "-n", NAMESPACE)["items"]
    assert pods

    def find_best():
        result = e2e.status_of("peak").get("result")
        return result if result and result["round"] == peak.BEST_ROUND else None

    best = e2e.wait_until("the best round is ranked", find_best, pause=0.05)
    for pod in pods:
        e2e.kill(pod["metadata"]["name"])
    assert e2e.status_of("peak")["phase"] != "Succeeded"

    status = e2e.reaches("peak", "Succeeded")
    assert status["result"] == best
    assert (best["metrics"], status["metrics"]) == ({"accuracy": 0.9}, {"accuracy": 0.5})
    assert status["globalModel"]["round"] == peak.ROUNDS
    assert "the model of round 2" in status["message"]
    assert status["kept"][0]["values"] == {"north": 0.9}
    assert "accuracy=0.9 (round 2)" in stack.kubectl("get", "fedt", "peak", "-n", NAMESPACE)

    again = {"rounds": 0, "model": {"from": "peak"}}
    stack.apply(e2e.a_federation("after-peak", image, **usual, **again))
    e2e.fedtrain("export", "peak", tmp_path / "exported")
    for folder in (e2e.find_folder("peak") / "peak", tmp_path / "exported"):
        assert peak.read_round(folder) == peak.BEST_ROUND
        card = (folder / "README.md").read_text()
        assert best["model"]["digest"] in card
        assert "| Metric accuracy | 0.9 |" in card
    continued = e2e.reaches("after-peak", "Succeeded")
    assert continued["globalModel"]["digest"] == best["model"]["digest"]
    assert continued["metrics"] == best["metrics"]
