"""`fedtrain plan` says whether a recipe fits a GPU, and what to change if it does not."""

import argparse
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from huggingface_hub import constants

from benchmarks.gpu_memory.rows import BERT_LARGE, LLAMA_8B, LLAMA_70B, QWEN3_8B
from fedoperator.cli.commands.plan import base_config
from fedoperator.cli.commands.plan.gpus import parse_memory
from tests.support.hf_mirror import OLD, Mirror
from tests.support.planner import GIB, Planner, a_participant, with_gpus

LORA: dict[str, Any] = {"adapters": {}}
BUDGET = {"privacy": {"budget": {"epsilon": 3, "delta": 1e-5}}}
CLASSIFY = {"name": "TextClassification", "labels": ["a", "b"]}


@pytest.fixture
def plan(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Planner:
    return Planner(tmp_path, capsys)


def test_all_weights_of_8b_are_too_large_without_fsdp_and_fit_with_it(plan: Planner) -> None:
    code, output = plan.run("--gpu-memory", "80GB", trainer=with_gpus(8))
    assert code == 3
    assert "80 GB: too large" in output
    assert "to fit 80 GB, set recipe.fsdp: true\n" in output
    assert "or add spec.adapters\n" in output
    assert "checked only against a simulated GPU" in output
    assert plan.judge("80GB", trainer=with_gpus(8), recipe={"fsdp": True})["verdict"] == "fits"


@pytest.mark.parametrize("gpus", [0, 1])
def test_the_assumed_length_is_stated_beside_the_one_that_is_read(plan: Planner, gpus: int) -> None:
    whole: dict[str, Any] = {"trainer": with_gpus(gpus), "recipe": {"maxLength": None}, **LORA}
    _, output = plan.run(**whole)
    assert "assumed to have 1,024 tokens" in output
    assert "reads up to 8,192" in output
    assert "assumed to have 3,000 tokens" in plan.run("--record-tokens", "3000", **whole)[1]
    assert "8,192" not in plan.run(trainer=with_gpus(gpus), **LORA)[1]


def test_without_a_size_the_usual_cards_are_judged_and_nothing_is_missing(plan: Planner) -> None:
    code, output = plan.run(config=LLAMA_70B, recipe={"quantization": "NF4"}, **LORA)
    assert code == 0
    assert "24 GB: too large, 40 GB: too large, 48 GB: close, 80 GB: fits" in output


def test_the_verdict_counts_the_memory_of_cuda_and_a_margin(plan: Planner) -> None:
    tensors = plan.count(**LORA)
    sizes = (tensors + 0.9, tensors + 1.1, 1.15 * tensors + 0.9, 1.15 * tensors + 1.1)
    verdicts = [plan.judge(f"{size:.2f}GiB", **LORA)["verdict"] for size in sizes]
    assert verdicts == ["too large", "close", "close", "fits"]


def test_a_remedy_has_no_change_to_spare_and_makes_the_recipe_fit(plan: Planner) -> None:
    remedies = plan.judge("12GB", config=QWEN3_8B)["remedies"]
    assert ["add spec.adapters", "set recipe.quantization: NF4"] in remedies
    assert not any(set(one) < set(other) for one in remedies for other in remedies)
    changed = plan.judge("12GB", config=QWEN3_8B, recipe={"quantization": "NF4"}, **LORA)
    assert (changed["verdict"], changed["remedies"]) == ("fits", [])


def test_a_close_fit_is_offered_if_any_other_needs_more_gpus(plan: Planner) -> None:
    short = {"maxLength": 256}
    tensors = plan.count(recipe=short | {"quantization": "NF4"}, **LORA)
    remedies = plan.judge(f"{tensors + 1.1:.2f}GiB", recipe=short, **LORA)["remedies"]
    assert remedies[0] == ["set recipe.quantization: NF4 (close)"]
    assert "close" not in str(plan.judge("12GB", recipe=short, **LORA)["remedies"])


def test_activations_are_kept_on_the_cards_that_have_room_for_them(plan: Planner) -> None:
    cards = plan.list_groups(**LORA)[0]["cards"]
    assert [card["activations"] for card in cards] == ["recomputed", "kept", "kept", "kept"]
    assert "activations are kept with 40 GB, 48 GB, 80 GB" in plan.run(**LORA)[1]
    assert plan.judge("12GB", **LORA)["activations"] is None


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"recipe": {"gradientCheckpointing": False, "keepActivations": False}}, "kept"),
        ({"recipe": {"gradientCheckpointing": True}}, "recomputed"),
        ({"recipe": {"maxLength": 8192 * 2}}, "recomputed"),
        ({"recipe": {"microBatchSize": 8}}, "recomputed"),
        (BUDGET, "kept"),
        (BUDGET | {"recipe": {"maxLength": 8192 * 2}}, "recomputed"),
    ],
)
def test_what_keeps_a_large_card_from_keeping_activations(plan: Planner, given, expected) -> None:
    assert plan.judge("80GB", **given, **LORA)["activations"] == expected


def test_a_head_start_takes_another_copy_of_the_shard(plan: Planner) -> None:
    given = {"trainer": with_gpus(8), "pods": "Resident", "weight": {"by": "Tokens"}}
    recipe = {"fsdp": True, "duration": "20m"}
    more = plan.count(recipe=recipe | {"headStart": True}, **given)
    assert more - plan.count(recipe=recipe, **given) == pytest.approx(
        4 * 8.03e9 / 8 / GIB, rel=0.01
    )
    card = f"{more + 1.9:.2f}GiB"
    remedies = plan.judge(card, recipe=recipe | {"headStart": True}, **given)["remedies"]
    assert any("remove recipe.headStart" in changes for changes in remedies)


def test_the_layers_below_the_adapter_keep_no_activations(plan: Planner) -> None:
    kept = {"keepActivations": True}
    one, two, three = (plan.count(recipe=kept | {"loraLayers": n}, **LORA) for n in (4, 8, 12))
    assert one < two < three < plan.count(recipe=kept, **LORA)
    assert three - two == pytest.approx(two - one, rel=0.05)


def test_changes_that_keep_the_result_come_first(plan: Planner) -> None:
    card = plan.judge("24GB", recipe={"microBatchSize": 2, "keepActivations": True}, **LORA)
    assert card["remedies"][0] == ["remove recipe.keepActivations"]
    card = plan.judge("24GB", recipe={"microBatchSize": 8}, **LORA)
    assert card["remedies"][0] == ["remove recipe.microBatchSize"]


@pytest.mark.parametrize(
    ("given", "refused"),
    [(BUDGET, "fsdp"), ({"recipe": CLASSIFY}, "quantization")],
)
def test_no_remedy_is_one_that_the_api_refuses(plan: Planner, given: Any, refused: str) -> None:
    assert refused in str(plan.judge("16GB", trainer=with_gpus(4), **LORA)["remedies"])
    remedies = plan.judge("16GB", trainer=with_gpus(4), **LORA, **given)["remedies"]
    assert remedies
    assert refused not in str(remedies)


def test_a_model_that_nothing_makes_fit_says_so(plan: Planner) -> None:
    assert "no setting makes it fit 2 GB" in plan.run("--gpu-memory", "2GB", config=LLAMA_70B)[1]


def test_participants_are_grouped_by_their_gpus_and_settings(plan: Planner) -> None:
    participants = [
        *map(a_participant, "abc"),
        a_participant("nodes", trainer=with_gpus(4, nodes=2)),
        a_participant("micro", recipe={"microBatchSize": 4}),
        a_participant("rank", adapterRank=4),
    ]
    adapters = {"aggregation": "Product", "rank": 64}
    groups = plan.list_groups(
        "--gpu-memory", "c=80GB", participants=participants, adapters=adapters
    )
    found = {" ".join(group["participants"]): group for group in groups}
    assert list(found) == ["a b", "c", "nodes", "micro", "rank"]
    assert [card["memory"] for card in found["c"]["cards"]] == [80 * GIB]
    assert (found["nodes"]["gpus"], found["nodes"]["overhead"]) == (8, 2 * GIB)
    assert found["rank"]["tensors"] < found["a b"]["tensors"] < found["micro"]["tensors"]


def test_copies_of_the_trained_weights_are_counted(plan: Planner) -> None:
    one_record, copy = {"batchSize": 1}, 4 * 8.03e9 / GIB
    plain = plan.count(recipe=one_record)
    assert 4 * copy < plain < 4.3 * copy
    for spec, copies in (({"strategy": {"name": "FedProx"}}, 1), (BUDGET, 2)):
        assert plan.count(recipe=one_record, **spec) - plain == pytest.approx(
            copies * copy, rel=0.1
        )


def test_a_private_pass_has_one_record_whatever_the_micro_batch(plan: Planner) -> None:
    assert plan.count(recipe={"microBatchSize": 8}, **LORA, **BUDGET) == plan.count(
        **LORA, **BUDGET
    )


def test_a_frozen_base_and_an_evaluation_need_no_gradients(plan: Planner) -> None:
    weights = 4 * 335e6 / GIB
    frozen = CLASSIFY | {"freezeBase": True}
    assert weights / 2 < plan.count(config=BERT_LARGE, recipe=frozen) < 1.9
    assert weights < plan.count(config=BERT_LARGE, recipe=frozen, **BUDGET) < 2.5
    assert plan.count(config=BERT_LARGE, recipe=CLASSIFY) > 4 * weights
    tests = {"data": {"testFiles": ["test.jsonl"]}}
    assert plan.count(recipe=tests, rounds=0, evaluation={}) < plan.count() / 2


@pytest.mark.parametrize(
    ("given", "named"),
    [
        ({"config": {"model_type": "mamba"}}, "'mamba'"),
        ({"config": BERT_LARGE}, "encoder"),
        ({"config": None}, "--claim base=FOLDER"),
        ({"recipe": {"targetModules": ["q_proj", "embed_tokens"]}, **LORA}, "'embed_tokens'"),
    ],
)
def test_what_the_formula_does_not_cover_gets_no_figure(
    plan: Planner, given: Any, named: str
) -> None:
    code, output = plan.run("--gpu-memory", "24GB", **given)
    assert code == 0
    assert named in output.partition("north (1 GPU): cannot tell; ")[2]
    assert "per GPU" not in output


def test_a_training_without_gpus_is_judged_only_if_asked(plan: Planner) -> None:
    assert "GPU memory" not in plan.run(trainer={"image": "x"})[1]
    assert plan.judge("24GB", trainer={"image": "x"}, **LORA)["verdict"] == "fits"


@pytest.mark.parametrize(
    ("size", "config", "named"),
    [
        ("south=24GB", LLAMA_8B, "spec.participants"),
        ("24GB", [], "not a JSON object"),
    ],
)
def test_bad_input_is_refused(plan: Planner, size: str, config: Any, named: str) -> None:
    code, output = plan.run("--gpu-memory", size, config=config)
    assert code == 1
    assert named in output


@pytest.mark.parametrize("text", ["24", "0GB", "24MB", "-8GB", "=24GB", "24Gbit", "nanGB"])
def test_a_size_that_no_gpu_has_is_refused(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError, match="24GB"):
        parse_memory(text)


@pytest.mark.parametrize("text", ["16gb", "16Gb", "16g", "16 gib", "16384mib"])
def test_a_unit_may_have_any_case(text: str) -> None:
    assert parse_memory(text) == (None, 16 * GIB)


def test_the_config_itself_may_be_given_as_the_model(plan: Planner) -> None:
    expected = plan.list_groups()
    assert plan.list_groups("--model", str(plan.folder / "config.json"), config=None) == expected


def test_a_size_may_be_given_as_nvidia_smi_prints_it() -> None:
    assert parse_memory("north=23034MiB") == ("north", 23034 * 2**20)


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Mirror]:
    hub = Mirror()
    hub.repositories["org/big"] = {OLD: {"config.json": json.dumps(LLAMA_8B).encode(), "w": b""}}
    for name, value in {
        "ENDPOINT": hub.url,
        "HUGGINGFACE_CO_URL_TEMPLATE": hub.url + "/{repo_id}/resolve/{revision}/{filename}",
        "HF_HUB_CACHE": str(tmp_path / "cache"),
        "HF_HUB_OFFLINE": False,
        "HF_HUB_DISABLE_TELEMETRY": True,
        "HF_HUB_DISABLE_IMPLICIT_TOKEN": True,
    }.items():
        monkeypatch.setattr(constants, name, value)
    yield hub
    hub.stop()


def test_a_hub_that_does_not_answer_is_not_asked_again(
    plan: Planner, hub: Mirror, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub.silent, callers = "resolve", []
    monkeypatch.setattr(hub, "verify_request", lambda _, caller: callers.append(caller) or True)
    monkeypatch.setattr(base_config, "_HUB_SECONDS", 0.2)
    code, output = plan.run(config=None, model={"base": {"hub": "org/big"}})
    assert code == 0
    assert "cannot tell" in output
    assert len(callers) <= 1


def test_only_the_config_is_fetched_from_the_hub_and_the_cache_stays_as_it_is(
    plan: Planner, hub: Mirror
) -> None:
    cache = plan.folder / "cache"
    fetched = plan.count(config=None, model={"base": {"hub": "org/big"}})
    (gated,) = plan.list_groups(config=None, model={"base": {"hub": "org/gated"}})
    assert (fetched, hub.downloads, cache.exists()) == (plan.count(), ["config.json"], False)
    assert "--model" in gated["unknown"]
    local = ("--model", str(plan.folder))
    (group,) = plan.list_groups(*local, config=None, model={"base": {"hub": "org/gated"}})
    assert group["tensors"] / GIB == fetched


@pytest.mark.processes
def test_the_estimate_imports_neither_torch_nor_transformers(plan: Planner) -> None:
    plan.run()
    words = ["plan", str(plan.file), "--claim", f"base={plan.folder}"]
    script = (
        "import sys; sys.modules.update(torch=None, transformers=None)\n"
        f"from fedoperator.cli import main; sys.exit(main.main({words}))"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    assert "GiB per GPU" in done.stdout


def test_more_lora_layers_than_the_model_has_count_as_all(plan: Planner) -> None:
    assert plan.count(recipe={"loraLayers": 999}, **LORA) == plan.count(recipe={}, **LORA)


def test_a_vision_tower_keeps_its_16_bits_with_nf4(plan: Planner) -> None:
    def count(layers: int) -> float:
        text = {"hidden_size": 2560, "intermediate_size": 10240, "num_hidden_layers": 2}
        vision = {"hidden_size": 1024, "intermediate_size": 2048, "num_hidden_layers": layers}
        config = {"model_type": "gemma3", "text_config": text, "vision_config": vision}
        return plan.count(config=config, recipe={"quantization": "NF4"}, **LORA)

    assert count(65) - count(1) == pytest.approx(1, abs=0.01)  # 64 layers have 2**29 weights.
