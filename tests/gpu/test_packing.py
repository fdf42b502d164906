"""On a GPU, SFT packs by itself and attends within records, which gives the padded gradients."""

import json
import subprocess
from dataclasses import replace

import pytest
import torch
import transformers
from torch.nn.attention import varlen

from fedtrain.recipes.training import attention, attention_check
from fedtrain.recipes.training.packing import find_packing_obstacle
from generate.model_families import FAMILIES
from tests.support.docs import ROOT
from tests.support.participant.exchange import TORCHRUN
from tests.support.recipes import packed_steps
from tests.support.recipes.families import save_family
from tests.support.recipes.packed_steps import WINDOW, compare_steps, take_step
from tests.support.recipes.sft import a_model, a_tokenizer
from tests.support.tiers import for_release

pytestmark = pytest.mark.gpu

BF16, FLOAT32 = 2e-2, 1e-5
"""How far rounding moves a gradient. A window that is one token too long moves it much further."""

FUSED, WINDOWED = {"varlen"}, {"varlen", "window"}
PATHS = {
    **dict.fromkeys(("Llama", "Llama4", "SmolLM3", "Qwen2", "Qwen3", "Qwen3Moe", "Qwen3VL"), FUSED),
    **dict.fromkeys(("Gemma3", "Gemma4", "Mistral", "Mistral3", "Mixtral", "Phi3"), WINDOWED),
    "DeepseekV3": {"separate"},  # FlashAttention needs keys and values of one size
}
"""The families that pack, and their attention in bfloat16."""
PACKING = {f.architecture: f for f in FAMILIES if f.architecture.partition("For")[0] in PATHS}
OTHERS = {f.architecture: f for f in FAMILIES if f.architecture not in PACKING}


@pytest.fixture(autouse=True)
def card():
    if not torch.cuda.is_bf16_supported(including_emulation=False):
        pytest.skip("needs a GPU with bfloat16")


def save_with_window(name, folder):
    """A tiny model, whose window or chunks, if it has any, are shorter than the records."""
    family, sizes = PACKING[name], {"max_position_embeddings": 128}
    config = getattr(transformers, name).config_class().get_text_config()
    sizes |= {
        key: WINDOW for key in ("sliding_window", "attention_chunk_size") if hasattr(config, key)
    }
    folder.mkdir(exist_ok=True)
    save_family(replace(family, sizes={**family.sizes, **sizes}), folder)
    return folder


def save_model(folder, kind="llama", **options):
    a_model(kind, max_position_embeddings=128, **options).save_pretrained(folder)
    a_tokenizer().save_pretrained(folder)
    return folder


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name == "MistralForCausalLM" else for_release)
        for name in PACKING
    ],
)
def test_a_family_that_packs_gets_the_padded_gradients(tmp_path, name):
    apart, paths = compare_steps(save_with_window(name, tmp_path), bf16=True)
    assert paths == PATHS[name.partition("For")[0]]
    assert apart < BF16


@for_release
@pytest.mark.parametrize("mode", ["ddp", "fsdp"])
def test_so_does_each_on_two_ranks(tmp_path, mode):
    if torch.cuda.device_count() < 2:
        pytest.skip("needs two GPUs")
    folders = [save_with_window(name, tmp_path / name) for name in PACKING]
    for compared in run_two_ranks(tmp_path, mode, *folders):
        assert list(compared) == list(PACKING)
        for name, (apart, paths) in compared.items():
            assert set(paths) == PATHS[name.partition("For")[0]], name
            assert apart < BF16, name


def run_two_ranks(folder, mode, *bases, setup=""):
    """For each rank and base, the distance from the padded gradient, and the attention."""
    script = folder / "script.py"
    script.write_text(f"{setup}\nimport {packed_steps.__name__} as steps\nsteps.main()\n")
    options = ["--standalone", "--local-addr=127.0.0.1", "--nproc-per-node=2"]
    command = [*TORCHRUN, *options, script, folder / "rank", mode, *bases]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=1200)
    assert done.returncode == 0, done.stderr[-5000:]
    return [json.loads((folder / f"rank{rank}").read_text()) for rank in (0, 1)]


@for_release
@pytest.mark.parametrize(("bf16", "lora"), [(False, True), (True, False)])
def test_float32_attends_to_each_record_and_all_weights_train_in_one_call(tmp_path, bf16, lora):
    base = save_with_window("Gemma3ForCausalLM", tmp_path)
    apart, paths = compare_steps(base, bf16=bf16, lora=lora)
    assert paths == (WINDOWED if bf16 else {"separate"})
    assert apart < (BF16 if bf16 else FLOAT32)


@for_release
@pytest.mark.parametrize("name", OTHERS)
def test_the_other_families_have_a_reason_to_pad(tmp_path, name):
    # This runs on the CPU, because the simulation has no convolutions.
    save_family(OTHERS[name], tmp_path)
    assert find_packing_obstacle(getattr(transformers, name).from_pretrained(tmp_path))


@for_release
def test_a_model_that_cannot_be_packed_is_padded_without_an_error(tmp_path, capfd):
    assert take_step(save_model(tmp_path, "bloom"), bf16=True)[1] == {"padded"}
    assert "padded instead of packed" in "".join(capfd.readouterr())


@for_release
@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("llama", {"attention_dropout": 1e-9}),
        ("doge", {}),  # it computes with its mask
    ],
)
def test_dropout_and_unusual_attention_keep_the_mask(tmp_path, capfd, kind, options):
    apart, paths = compare_steps(save_model(tmp_path, kind, **options), bf16=False)
    assert paths == {"mask"}
    assert apart < FLOAT32
    assert "keeps its mask" in "".join(capfd.readouterr())


@for_release
def test_a_soft_cap_is_packed_only_on_request_and_keeps_the_mask(tmp_path, capfd):
    folder = save_model(tmp_path, "gemma2", attn_logit_softcapping=1.0, sliding_window=WINDOW)
    expected, by_default = take_step(folder, bf16=False)
    found, on_request = take_step(folder, bf16=False, packing=True)
    assert (by_default, on_request) == ({"padded"}, {"mask"})
    assert found.dist(expected) / expected.norm() < FLOAT32
    assert "keeps its mask" in "".join(capfd.readouterr())


def ignore_records(query, key, value, *_, real=varlen.varlen_attn, **options):
    bounds = torch.tensor([0, len(query)], dtype=torch.int32, device=query.device)
    return real(query, key, value, bounds, bounds, len(query), len(query), **options)


def widen_window(*given, window_size, real=varlen.varlen_attn, **options):
    return real(*given, window_size=(window_size[0] + 1, 0), **options)


def spoil_gradient(query, key, *others, real=varlen.varlen_attn, **options):
    return real(query, key.detach() + 2 * (key - key.detach()), *others, **options)


def fail(*_, **__):
    raise RuntimeError("no kernel image is available")


@pytest.mark.parametrize(
    ("broken", "problem"),
    [
        (ignore_records, "output"),
        (widen_window, "output"),
        (spoil_gradient, "gradient of the keys"),
        (fail, "no kernel image"),
    ],
)
def test_the_check_finds_a_broken_kernel(monkeypatch, broken, problem):
    sizes = {"heads": 4, "key_heads": 2, "key_size": 16, "value_size": 16}
    layer = attention.Layer(**sizes, dtype=torch.bfloat16, scale=1.0, has_window=True)
    check = attention.attend_varlen, layer, torch.device("cuda")
    assert attention_check.find_problem(*check) is None
    monkeypatch.setattr(varlen, "varlen_attn", broken)
    assert problem in attention_check.find_problem(*check)


@for_release
@pytest.mark.parametrize("working", [{"separate"}, pytest.param({"mask"}, marks=for_release)])
def test_a_broken_kernel_falls_back_and_the_log_says_why(tmp_path, monkeypatch, capfd, working):
    monkeypatch.setattr(varlen, "varlen_attn", ignore_records)
    if "mask" in working:
        monkeypatch.setitem(attention_check.KERNELS, "SDPA for each record", fail)
    apart, paths = compare_steps(save_model(tmp_path), bf16=True)
    assert paths == working
    assert apart < BF16
    assert "varlen_attn is not used, because on rank 0 its output" in "".join(capfd.readouterr())


@for_release
def test_all_ranks_fall_back_if_the_kernel_fails_on_one(tmp_path):
    if torch.cuda.device_count() < 2:
        pytest.skip("needs two GPUs")
    setup = "import os\nfrom torch.nn.attention import varlen\n"
    setup += "if os.environ['RANK'] == '1':\n    varlen.varlen_attn = lambda *_, **__: 1 / 0"
    for compared in run_two_ranks(tmp_path, "fsdp", save_model(tmp_path / "base"), setup=setup):
        apart, paths = compared["base"]
        assert paths == ["separate"]
        assert apart < BF16
