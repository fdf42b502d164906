"""The defaults work on a real cluster. `test_served.py` puts them through rarer faults."""

import pytest

from devcluster import stack
from tests.support import e2e, served_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.smoke]


def test_a_served_training_outlasts_its_hub_and_an_evicted_participant(two_nodes):
    served_cluster.publish_scripts()
    expected = served_cluster.train_mounted(two_nodes, "mounted", pods="Resident")
    training = served_cluster.a_training("served", two_nodes, script="gated")
    for one in training["spec"]["participants"]:
        one["scratch"] = {"claimName": f"scratch-{one['name']}"}
        e2e.create_claim(one["scratch"]["claimName"], served_cluster.DISK)
    stack.apply(served_cluster.place(training, two_nodes.nodes))

    with served_cluster.without_hub("served", members=3) as waiting:
        e2e.evict(waiting[0])

    assert served_cluster.finish("served") == expected
    tasks = e2e.record_of("served", 2)["status"]["participants"]
    attempts = sorted((task["attempt"], task.get("trainedIn", task["attempt"])) for task in tasks)
    assert attempts == [(1, 1), (1, 1), (2, 1)], "the next pod sends the finished update"
