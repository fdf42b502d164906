"""Tests which resources count as accelerators, and what pods and sites are told about them."""

import pytest

from fedoperator.api.trainer import Trainer, count_gpus, processes_per_node


def a_trainer(limits: dict, **fields) -> Trainer:
    return Trainer.model_validate({"resources": {"limits": limits}, **fields})


@pytest.mark.parametrize(
    ("limits", "ranks", "gpus"),
    [
        ({"nvidia.com/gpu": 1, "nvidia.com/gpumem": 24000, "nvidia.com/gpucores": 50}, 1, 1),
        ({"nvidia.com/gpu": 1, "vpc.amazonaws.com/efa": 4}, 1, 1),
        ({"nvidia.com/gpu": 8, "mellanox.com/sriov_rdma": 2}, 8, 8),
        ({"nvidia.com/gpu": "2", "example.com/dongle": 4}, 2, 2),
        ({"nvidia.com/gpu": 0, "rdma/hca": 4}, 1, 0),
        ({"nvidia.com/gpu": 0, "amd.com/gpu": 4}, 4, 4),
        ({"nvidia.com/gpu.shared": 4}, 4, 1),
        ({"nvidia.com/mig-1g.10gb": 2, "a.example/nic": 4}, 2, 1),
        ({"nvidia.com/mig-1g.10gb.shared": 1}, 1, 1),
        ({"gpu.intel.com/xe": 2, "gpu.intel.com/millicores": 500}, 2, 0),
        ({"habana.ai/gaudi": 8, "a.example/nic": 2}, 8, 0),
        ({"google.com/tpu": 4, "a.example/nic": 2}, 4, 0),
        ({"aws.amazon.com/neuroncore": 32, "a.example/nic": 2}, 32, 0),
        ({"huawei.com/Ascend910B": 1, "huawei.com/Ascend910B-memory": 2000}, 1, 0),
        ({"vpc.amazonaws.com/efa": 4}, 1, 0),
        ({"nvidia.com/gpumem": 24000}, 1, 0),
        ({"aliyun.com/gpu-mem": 16}, 1, 0),
        ({"example.com/coprocessor": 4, "a.example/rdma": 2}, 4, 0),
        ({"a.example/one": 1, "b.example/two": 2, "c.example/three": 3}, 2, 0),
    ],
)
def test_only_accelerators_count_as_ranks_and_only_sure_devices_as_gpus(limits, ranks, gpus):
    trainer = a_trainer(limits)
    assert processes_per_node(trainer) == ranks
    assert count_gpus(trainer) == gpus
