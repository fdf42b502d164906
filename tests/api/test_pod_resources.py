"""`fedtrain validate --cluster` refuses exactly the resources that Kubernetes refuses in a pod."""

import contextlib

import pytest

from fedoperator.client import manifest
from fedoperator.kube import errors
from tests.support.controller.harness import a_training

GPU = "nvidia.com/gpu"
CASES = [
    ({"limits": {GPU: 2}}, True),
    ({"limits": {GPU: 2, "cpu": 2}, "requests": {GPU: "2", "cpu": "500m"}}, True),
    ({"limits": {"hugepages-2Mi": "2Mi", "memory": "1Gi"}}, True),
    ({"requests": {"cpu": 1, "memory": "1Gi", "ephemeral-storage": "1Gi"}}, True),
    ({"requests": {GPU: 2}}, False),
    ({"limits": {"gpu": 2}}, False),
    ({"limits": {GPU: "500m"}}, False),
    ({"limits": {GPU: 2}, "requests": {GPU: 1}}, False),
    ({"limits": {"memory": "1Gi"}, "requests": {"memory": "2Gi"}}, False),
    ({"requests": {"hugepages-2Mi": "2Mi", "memory": "1Gi"}}, False),
]


def list_fields(training: dict, *, for_cluster: bool) -> list[str]:
    ((_, problems),) = manifest.validate_all([training], for_cluster=for_cluster)
    return [problem.field for problem in problems]


@pytest.mark.parametrize(("resources", "is_valid"), CASES)
def test_a_mistake_is_an_error_for_a_cluster_and_otherwise_a_remark(resources, is_valid):
    training = a_training(aggregation={"resources": resources})
    training["spec"]["participants"][1]["trainer"] = {"resources": resources}
    fields = (
        [] if is_valid else ["spec.aggregation.resources", "spec.participants[1].trainer.resources"]
    )
    assert list_fields(training, for_cluster=True) == fields
    assert list_fields(training, for_cluster=False) == []
    remarks = {remark.partition(":")[0] for remark in manifest.find_warnings(training, [])}
    assert remarks >= set(fields)


@pytest.mark.apiserver
async def test_kubernetes_agrees_on_every_case(transport):
    path = "/api/v1/namespaces/default/pods"
    for resources, is_valid in CASES:
        container = {"name": "one", "image": "one", "resources": resources}
        pod = {"metadata": {"name": "one"}, "spec": {"containers": [container]}}
        with contextlib.nullcontext() if is_valid else pytest.raises(errors.RequestRejected):
            await transport.request("POST", path, pod, {"dryRun": "All"})
