"""A recipe's pod computes on the cores that it requests."""

import json

import pytest

from devcluster import stack
from devcluster.layout import Layout
from tests.support import e2e

pytestmark = [pytest.mark.cluster, pytest.mark.release]


@pytest.fixture(scope="module")
def spare_node():
    """On a machine with two cores, only a node without the operator has both to give."""
    with e2e.own_cluster(Layout(nodes=2)):
        yield


def test_two_requested_cores_become_two_threads(spare_node, tmp_path):
    from tests.support.recipes.sft import a_model, a_tokenizer

    base, data, file = tmp_path / "base", tmp_path / "data", tmp_path / "federation.yaml"
    a_model().save_pretrained(base)
    a_tokenizer().save_pretrained(base)
    data.mkdir()
    rows = [{"prompt": f"w{5 + n}", "completion": "w21 w22"} for n in range(9)]
    (data / "train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    training = e2e.a_federation(
        "cores",
        "",
        rounds=1,
        quorum={},
        weight={"by": "Tokens"},
        model={"base": {"claimName": "base"}},
        recipe={"name": "SFT", "data": {"files": ["train.jsonl"]}, "duration": "15s"},
        trainer={"image": stack.load_recipes(), "resources": {"requests": {"cpu": 2}}},
        participants=[{"name": "north", "data": {"claimName": "data"}}],
    )
    file.write_text(json.dumps(training))
    e2e.fedtrain("apply", file, f"--claim=base={base}", f"--claim=data={data}")
    pod = e2e.running_pod("cores", "fedtrain.dev/role=train", seconds=900)
    log = stack.kubectl("logs", "--follow", pod, "-n", e2e.NAMESPACE, seconds=600)
    assert "with 2 threads" in log
    e2e.reaches("cores", "Succeeded", seconds=600)
