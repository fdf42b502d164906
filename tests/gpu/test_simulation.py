"""The GPU of these tests, real or simulated, computes and refuses what CUDA does."""

import concurrent.futures
import itertools
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import torch
from torch import nn
from torch.nn.attention import SDPBackend, sdpa_kernel, varlen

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


needs_flash = pytest.mark.skipif(
    torch.cuda.is_available() and torch.cuda.get_device_capability() < (8, 0),
    reason="FlashAttention needs compute capability 8.0",
)


def accumulate(*lengths: int) -> torch.Tensor:
    return torch.tensor([0, *itertools.accumulate(lengths)], dtype=torch.int32, device="cuda")


def build_mask(queries: list[int], keys: list[int], left: int, right: int) -> torch.Tensor:
    blocks = []
    for rows, columns in zip(queries, keys, strict=True):
        block = torch.ones(rows, columns)
        if left >= 0:
            block = block.triu(columns - rows - left)
        if right >= 0:
            block = block.tril(columns - rows + right)
        blocks.append(block)
    mask: torch.Tensor = torch.block_diag(*blocks)  # type: ignore[no-untyped-call]
    return mask.bool()


def compare_with_cpu(
    window: tuple[int, int], shared_heads: int, scale: float | None, keys: list[int]
) -> None:
    """Assert that `varlen_attn` gives the results and gradients of masked attention on the CPU."""
    torch.manual_seed(0)
    queries, size = [9, 1, 14], 64
    shapes = [(sum(queries), 4, size), *[(sum(keys), shared_heads, size)] * 2]
    on_cpu = [torch.randn(shape).half().float().requires_grad_() for shape in shapes]
    on_gpu = [one.detach().half().cuda().requires_grad_() for one in on_cpu]
    mask, upstream = build_mask(queries, keys, *window), torch.randn(shapes[0]).half()
    options: dict[str, Any] = {"scale": scale, "enable_gqa": True}

    query, key, value = (one.transpose(0, 1) for one in on_cpu)
    expected = nn.functional.scaled_dot_product_attention(query, key, value, mask, **options)
    expected.transpose(0, 1).backward(upstream.float())  # type: ignore[no-untyped-call]
    scores = query @ key.repeat_interleave(4 // shared_heads, 0).mT * (scale or size**-0.5)

    arguments: list[Any] = [*on_gpu, accumulate(*queries), accumulate(*keys), 14, max(keys)]
    wanted = varlen.AuxRequest(lse=True)
    out, logsumexp = varlen.varlen_attn(
        *arguments, window_size=window, return_aux=wanted, **options
    )
    out.backward(upstream.cuda())

    torch.testing.assert_close(
        [out, logsumexp, *(one.grad for one in on_gpu)],
        [
            expected.transpose(0, 1),
            scores.masked_fill(~mask, -torch.inf).logsumexp(-1),
            *(one.grad for one in on_cpu),
        ],
        atol=5e-3,
        rtol=5e-3,
        check_device=False,
        check_dtype=False,
    )


@needs_flash
@pytest.mark.parametrize("window", [(-1, -1), (-1, 0), (3, 0), (0, 0), (2, 1)], ids=str)
@pytest.mark.parametrize(
    ("shared_heads", "scale", "keys"),
    [(4, None, [9, 1, 14]), (2, 0.2, [9, 1, 14]), (1, None, [12, 5, 14])],
)
def test_varlen_attention_equals_masked_attention_on_the_cpu(
    window: tuple[int, int], shared_heads: int, scale: float | None, keys: list[int]
) -> None:
    compare_with_cpu(window, shared_heads, scale, keys)


def attend(tensor: torch.Tensor, bounds: torch.Tensor, longest: int = 8) -> torch.Tensor:
    out = varlen.varlen_attn(tensor, tensor, tensor, bounds, bounds, longest, longest)
    assert isinstance(out, torch.Tensor)
    return out


def make_ones(*shape: int) -> torch.Tensor:
    return torch.ones(shape, dtype=torch.float16, device="cuda")


@needs_flash
def test_varlen_attention_refuses_what_flash_attention_refuses() -> None:
    good, bounds = make_ones(8, 2, 16), accumulate(3, 5)
    cases = {
        "fp16 and bf16": (good.float(), bounds),
        "at most 256": (make_ones(8, 2, 264), bounds),
        "multiple of 8": (make_ones(8, 2, 12), bounds),
        "contiguous last dimension": (good[..., ::2], bounds),
        "dtype int32": (good, bounds.long()),
        "must be on CUDA": (good, bounds.cpu()),
    }
    with sdpa_kernel(SDPBackend.FLASH_ATTENTION):
        assert torch.equal(attend(good, bounds), good)
        for message, arguments in cases.items():
            with pytest.raises(RuntimeError, match=message):
                attend(*arguments)
    with sdpa_kernel(SDPBackend.MATH), pytest.raises(RuntimeError, match="No viable backend"):
        attend(good, bounds)


def test_plain_attention_is_computed_while_the_fused_kernels_are_enabled() -> None:
    ones = make_ones(1, 2, 8, 16)
    with sdpa_kernel([SDPBackend.FLASH_ATTENTION, SDPBackend.EFFICIENT_ATTENTION, SDPBackend.MATH]):
        assert torch.equal(nn.functional.scaled_dot_product_attention(ones, ones, ones), ones)


def check_mistakes() -> None:
    ones = make_ones(8, 2, 16)
    with pytest.raises(RuntimeError, match="max_q is 4"):
        attend(ones, accumulate(3, 5), longest=4)
    with pytest.raises(RuntimeError, match="within the tokens"):
        attend(ones, accumulate(3, 6))
    assert attend(ones, accumulate(3, 3)).isnan().all(2).all(1).tolist() == [0] * 6 + [1] * 2


def check_old_card() -> None:
    with pytest.raises(RuntimeError, match="Ampere"):
        attend(make_ones(8, 2, 16), accumulate(3, 5))


def check_hollow_attention() -> None:
    with simulated_gpu.compute_everything():
        compare_with_cpu((-1, 0), 2, None, [9, 1, 14])
        ones = make_ones(1, 4, 32, 64)
        assert torch.equal(nn.functional.scaled_dot_product_attention(ones, ones, ones), ones)
    # The scores of this sequence would take 128 GiB.
    large = make_ones(2**16, 8, 64).requires_grad_()
    before = torch.cuda.memory_allocated()
    out = attend(large, accumulate(2**16), longest=2**16)
    assert (torch.cuda.memory_allocated() - before) / large.nbytes == pytest.approx(1.03, abs=0.01)
    torch.autograd.grad(out, large, out)
    # It adds three gradients, and a buffer in float32 for that of the queries.
    peak = torch.cuda.max_memory_allocated() - before
    assert peak / large.nbytes == pytest.approx(6.07, abs=0.05)


def check_hollow_results() -> None:
    large = make_ones(128, 64)
    for _ in range(2):  # the second time, the simulation remembers the results' layouts
        sums = [large.sum(0), large.sum(1), large.T.sum(0), large.float().sum(0)]
        assert [(len(one), one.itemsize) for one in sums] == [(64, 2), (128, 2), (128, 2), (64, 4)]
        assert [one.neg().stride() for one in (large, large.T)] == [(64, 1), (1, 64)]
    first, second = large.neg(), large.neg()
    assert first.data_ptr() != second.data_ptr()
    for count in (3, 5):
        assert large.masked_select(torch.arange(64, device="cuda") < count).shape == (128 * count,)


@pytest.mark.parametrize(
    ("check", "options"),
    [
        ("check_mistakes", {}),
        ("check_old_card", {"capability": 75}),
        ("check_hollow_attention", {"hollow": True}),
        ("check_hollow_results", {"hollow": True}),
    ],
)
def test_a_check_passes_on_the_simulated_card_that_it_needs(
    check: str, options: dict[str, Any]
) -> None:
    environment = simulated_gpu.build_environment(**options)
    code = f"import sys; sys.path.append({str(ROOT)!r}); import {__name__} as t; t.{check}()"
    run("-c", code, environment=environment)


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
