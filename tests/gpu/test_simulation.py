"""The GPU of these tests, real or simulated, computes and refuses what CUDA does."""

import concurrent.futures
import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from torch import nn

from devcluster import simulated_gpu
from tests.support.kubectl import ROOT

pytestmark = [pytest.mark.gpu, pytest.mark.release]

COUNT = """\
import ctypes
driver, count = ctypes.CDLL("libcuda.so.1"), ctypes.c_int()
print(driver.cuInit(0) or driver.cuDeviceGetCount(ctypes.byref(count)), count.value)
"""


def run(*words: str, environment: dict[str, str]) -> str:
    command = [sys.executable, *words]
    return subprocess.check_output(command, env=environment, text=True, timeout=120).strip()


def test_a_sum_is_right_and_stays_on_the_gpu() -> None:
    result = torch.arange(4.0, device="cuda") + torch.ones(4).pin_memory().cuda() * 2
    assert (result.device.type, result.tolist()) == ("cuda", [2, 3, 4, 5])


def test_tensors_on_different_devices_cannot_be_combined() -> None:
    others = ["cpu", *(f"cuda:{n}" for n in range(1, torch.cuda.device_count()))]
    for other in others:
        with pytest.raises(RuntimeError, match="on the same device"):
            torch.ones(2, device="cuda:0") + torch.ones(2, device=other)


def test_numpy_cannot_read_a_tensor_on_the_gpu() -> None:
    with pytest.raises(TypeError, match="can't convert cuda"):
        torch.ones(2, device="cuda").numpy()


def test_a_tensor_larger_than_the_card_does_not_fit() -> None:
    size = torch.cuda.get_device_properties(0).total_memory + 1
    with pytest.raises(torch.OutOfMemoryError):
        torch.empty(size, dtype=torch.uint8, device="cuda:0")


def test_there_is_no_card_after_the_last() -> None:
    with pytest.raises(RuntimeError, match="invalid device ordinal"):
        torch.ones(2, device=f"cuda:{torch.cuda.device_count()}")


def test_random_numbers_follow_the_seed_and_need_a_generator_of_the_gpu() -> None:
    def draw() -> list[list[float]]:
        torch.manual_seed(1)
        return [torch.randn(4, device="cuda").tolist() for _ in range(2)]

    first, second = draw()
    assert draw() == [first, second]
    assert first != second
    with pytest.raises(RuntimeError, match="device type for generator"):
        torch.empty(2, device="cuda").normal_(generator=torch.Generator())


def test_dropout_draws_from_the_generator_of_the_gpu() -> None:
    def drop() -> torch.Tensor:
        return nn.functional.dropout(torch.ones(256, device="cuda"))

    on_cpu, on_gpu = torch.get_rng_state(), torch.cuda.get_rng_state()
    first = drop()
    assert not torch.equal(drop(), first)
    torch.cuda.set_rng_state(on_gpu)
    assert torch.equal(drop(), first)
    assert torch.equal(torch.get_rng_state(), on_cpu)


def test_a_step_with_autocast_and_a_fused_optimizer_changes_the_weights() -> None:
    model = nn.Sequential(nn.Conv1d(2, 2, 1), nn.Linear(4, 4)).cuda()
    before = model[1].bias.clone()
    with torch.autocast("cuda", torch.float16):
        result = model(torch.ones(3, 2, 4, device="cuda"))
    result.sum().backward()
    torch.optim.AdamW(model.parameters(), lr=0.1, weight_decay=0, fused=True).step()
    assert result.dtype == torch.float16
    torch.testing.assert_close(model[1].bias, before - 0.1)


@pytest.mark.parametrize(
    ("visible", "expected"),
    [
        (None, "0 3"),
        ("2,0", "0 2"),
        ("0,2,-1,1", "0 2"),
        ("1,3,0", "0 1"),
        ("GPU-10000002,GPU-10000000", "0 2"),
        ("", "100 0"),
        ("none", "100 0"),
        ("0,0", "100 0"),
    ],
)
def test_the_simulated_driver_counts_the_visible_cards(visible: str | None, expected: str) -> None:
    environment = simulated_gpu.build_environment(count=3)
    if visible is not None:
        environment["CUDA_VISIBLE_DEVICES"] = visible
    assert run("-c", COUNT, environment=environment) == expected


def test_the_simulation_survives_a_new_python_path_and_hides_no_sitecustomize(
    tmp_path: Path,
) -> None:
    (tmp_path / "sitecustomize.py").write_text("print('the other one')")
    environment = simulated_gpu.build_environment() | {"PYTHONPATH": str(tmp_path)}
    code = "import sys; print(sys.meta_path[0].__name__)"
    assert run("-c", code, environment=environment) == "the other one\nKernelInstaller"


def test_processes_that_compile_the_library_at_once_all_get_a_whole_one(tmp_path: Path) -> None:
    environment = os.environ | {"FEDTRAIN_CACHE": str(tmp_path), "PYTHONPATH": str(ROOT)}
    environment.pop("CUDA_VISIBLE_DEVICES", None)
    words = "-m", "devcluster.simulated_gpu", "--count", "4", sys.executable, "-c", COUNT
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda _: run(*words, environment=environment), range(3)))
    assert results == ["0 4"] * 3
    assert [file.name for file in tmp_path.glob("bin/*/*")] == ["libcuda.so.1"]
