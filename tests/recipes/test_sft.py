"""Tests the SFT recipe with a tiny model; TRL and plain loops say what is right."""

import json
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch.distributed.checkpoint import FileSystemReader

from fedtrain import Round, hf
from fedtrain.contract import BASE_ENV, DATA_ENV, Role, output_folder
from fedtrain.errors import ContractError
from fedtrain.recipes import script as recipe_script
from fedtrain.recipes.sft.logits import compute_logits, find_head
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.training.batches import RoundBatches, pad_records, split_batch
from fedtrain.recipes.training.evaluation import measure
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.settings import read_settings
from tests.support.recipes.sft import (
    RECORDS,
    Site,
    a_model,
    a_tokenizer,
    distance,
    write_script,
)

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


@pytest.mark.filterwarnings("ignore")  # of TRL and its dependencies
def test_the_first_loss_and_the_steps_are_those_of_trl(site: Site, tmp_path: Path) -> None:
    import datasets
    import trl

    site.begin()
    first = site.task(steps=1, batchSize=RECORDS)
    several = site.task(1, 2, steps=5, batchSize=RECORDS, rounds=1, warmup=0.3, schedule="Cosine")
    site.run(first, several, words=("--micro-batch-size=3",))
    args = trl.SFTConfig(
        str(tmp_path / "trl"),
        max_steps=5,
        per_device_train_batch_size=RECORDS,
        learning_rate=0.01,
        warmup_steps=2,
        lr_scheduler_type="cosine",
        logging_steps=1,
        save_strategy="no",
        report_to=[],
        use_cpu=True,
        bf16=False,
        dataset_kwargs={"skip_prepare_dataset": True},
    )
    site.patch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")
    site.patch.setattr(trl.SFTTrainer, "_send_telemetry", lambda _: None, raising=False)
    data = datasets.Dataset.from_list(site.records())
    oracle = trl.SFTTrainer(a_model(), args, train_dataset=data, processing_class=a_tokenizer())
    oracle.train()
    losses = [line["loss"] for line in oracle.state.log_history if "loss" in line]
    assert site.exchange.receipt(first).metrics["loss"] == pytest.approx(losses[0], rel=1e-5)
    assert site.exchange.receipt(several).metrics["loss"] == pytest.approx(np.mean(losses), 1e-5)
    before, after = a_model().state_dict(), oracle.model.state_dict()
    expected = torch.cat([(after[name] - before[name]).ravel() for name in sorted(before)])
    assert distance(site.update(several), expected.numpy()) < 1e-3
    oracle.eval_dataset = data
    assert "num_tokens" not in hf.measured(oracle)


@pytest.mark.parametrize("bf16", [False, True])
def test_resident_pods_and_new_pods_give_the_same_updates(site: Site, bf16: bool) -> None:
    site.patch.setattr(recipe_script, "has_fast_bf16", lambda: bf16)
    site.begin("--lora")
    options = {"steps": 3, "batchSize": 3, "schedule": "Linear", "gradientCheckpointing": True}
    apart, together = ([site.task(n, attempt, **options) for n in (1, 3)] for attempt in (1, 2))
    for task in apart:
        site.run(task)
    site.run(together[0], site.exchange.evaluate(), together[1])
    for one, other in zip(apart, together, strict=True):
        assert np.array_equal(site.update(one), site.update(other))
        assert site.exchange.receipt(one).metrics == site.exchange.receipt(other).metrics
    # The schedule covers all rounds, so the last round takes much smaller steps than the first.
    early, late = (np.linalg.norm(site.update(task)) for task in apart)
    assert 0 < late < early / 2


def test_an_interrupted_round_resumes_from_its_checkpoint(site: Site) -> None:
    a_model(attention_dropout=0.3).save_pretrained(site.base)
    site.begin("--lora")
    whole, broken, resumed = (site.task(2, n, steps=5, schedule="Linear") for n in (1, 2, 3))
    site.run(whole)
    resume, take_step, steps = Round.resume, OrdinaryLoop._take_step, []

    def fail_once(loop: OrdinaryLoop, *given: Any) -> Any:
        steps.append(max((int(one["step"]) for one in loop.optimizer.state.values()), default=0))
        if len(steps) == 4:
            raise MemoryError
        return take_step(loop, *given)

    site.patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=2, **parts))
    site.patch.setattr(OrdinaryLoop, "_take_step", fail_once)
    with pytest.raises(MemoryError):
        site.run(broken)
    (folder,) = site.federation.scratch.glob("*/*/midround/*/*")
    saved = FileSystemReader(folder).read_metadata().state_dict_metadata
    assert saved
    assert [name for name in saved if "lora_" not in name] == []
    site.run(resumed)
    assert steps == [0, 1, 2, 3, 2, 3, 4]
    assert np.array_equal(site.update(whole), site.update(resumed))
    one, other = site.exchange.receipt(whole), site.exchange.receipt(resumed)
    assert (one.steps, one.samples) == (other.steps, other.samples)
    assert one.metrics["loss"] == pytest.approx(other.metrics["loss"], rel=1e-6)


@pytest.mark.promise
@pytest.mark.parametrize("change", ["records", "person", "version"])
def test_a_checkpoint_belongs_to_its_records_and_people(site: Site, change: str) -> None:
    site.begin("--lora")
    resume, take_step, steps = Round.resume, OrdinaryLoop._take_step, []

    def fail_once(loop: OrdinaryLoop, *given: Any) -> Any:
        steps.append(max((int(one["step"]) for one in loop.optimizer.state.values()), default=0))
        if len(steps) == 2:
            raise MemoryError
        return take_step(loop, *given)

    site.patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=1, **parts))
    site.patch.setattr(OrdinaryLoop, "_take_step", fail_once)
    with site.patch.context() as patch:
        if change == "version":  # a released one saves no digest
            patch.setattr("fedtrain.recipes.training.tasks.bind_checkpoints", lambda *_: None)
        with pytest.raises(MemoryError):
            site.run(site.task(steps=2))
    if change == "records":
        file = site.data / "train.jsonl"
        file.write_text(file.read_text().partition("\n")[2])
    words = ("--one-record-per-patient",) if change == "person" else ()
    site.run(site.task(attempt=2, steps=2), words=words)
    assert steps[2:] == ([1] if change == "version" else [0, 1])


@pytest.mark.promise
@pytest.mark.parametrize("is_erased", [False, True])
def test_the_baselines_progress_belongs_to_its_records(site: Site, is_erased: bool) -> None:
    site.begin("--lora")
    output = output_folder(Role.ALONE, "north", 2, 1)
    task = replace(site.task(2, steps=1), role=Role.ALONE, output=output)
    train_round, numbers = OrdinaryLoop.train_round, []

    def fail_once(loop: OrdinaryLoop, rnd: Round, *given: Any) -> Any:
        numbers.append(rnd.number)
        if numbers == [1, 2]:
            raise MemoryError
        return train_round(loop, rnd, *given)

    site.patch.setattr(OrdinaryLoop, "train_round", fail_once)
    with pytest.raises(MemoryError):
        site.run(task)
    if is_erased:
        file = site.data / "train.jsonl"
        file.write_text(file.read_text().partition("\n")[2])
    site.run(task)
    assert numbers[2:] == ([1, 2] if is_erased else [2])


@pytest.mark.processes
def test_two_processes_take_the_same_steps_as_one(site: Site) -> None:
    site.begin("--lora")
    # Two of the steps have a single record, so that one rank has none.
    one, two = (site.task(1, attempt, epochs=2) for attempt in (1, 2))
    site.run(one)
    script = write_script(site)
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    words = [*site.words, "--micro-batch-size=2"]
    ended = site.exchange.run(script, two, processes=2, arguments=words, env=env)
    assert ended.code == 0, ended.log
    assert distance(site.update(two), site.update(one)) < 1e-4
    alone, shared = site.exchange.receipt(one), site.exchange.receipt(two)
    tokens = sum(len(record["input_ids"]) for record in site.records())
    assert (alone.steps, alone.samples) == (shared.steps, shared.samples) == (8, 2 * tokens)
    assert shared.metrics["loss"] == pytest.approx(alone.metrics["loss"], rel=1e-5)


def test_the_metrics_are_those_of_one_record_at_a_time(tmp_path: Path) -> None:
    model, records = a_model().eval(), []
    for number in range(6):  # greedy answers, of which every third is spoiled in its last token
        ids = [5 + number] * (1 + number)
        for _ in range(1 + number % 4):
            ids.append(int(model(torch.tensor([ids])).logits[0, -1].argmax()))
        ids[-1] = (ids[-1] + (number % 3 == 2)) % 32
        records.append({"input_ids": ids, "labels": [-100] * (1 + number) + ids[1 + number :]})
    loss = model(**pad_records(records)).loss.item()
    model.save_pretrained(tmp_path)
    a_tokenizer().save_pretrained(tmp_path)
    recipe = build_recipe(SFT, tmp_path)
    runner = ModelRunner(recipe, micro_batch_size=4)
    expected = {"loss": loss, "perplexity": np.exp(loss), "accuracy": 4 / 6, "samples": 6}
    assert measure(runner, records).metrics == pytest.approx(expected, rel=1e-5)


@pytest.mark.parametrize("odd", [False, True])
def test_leaving_out_positions_does_not_change_the_logits(odd: bool) -> None:
    model = a_model("gemma2", final_logit_softcapping=0.5).eval()
    if odd:  # a model whose logits depend on their position
        model.lm_head.register_forward_hook(lambda _, __, logits: logits.cumsum(dim=1))
    head = find_head(model)
    assert (head is None) == odd
    batch = pad_records([{"input_ids": [7, 8, 9, 4], "labels": [-100, -100, 9, 4]}])
    logits, targets = compute_logits(model, batch, head)
    assert targets.tolist() == [9, 4]
    torch.testing.assert_close(logits, model(batch["input_ids"]).logits[0, 1:3])


@pytest.mark.parametrize(
    ("waste", "shapes"), [(30, [(4, 12)]), (20, [(1, 12), (3, 3)]), (1, [(1, 12), (1, 3), (2, 2)])]
)
def test_a_micro_batch_ends_where_that_saves_enough_padding(waste: int, shapes: Any) -> None:
    batch = pad_records({"input_ids": [1] * n, "labels": [1] * n} for n in (2, 12, 3, 2))
    parts = split_batch(batch, size=None, tokens=100, waste=waste)
    assert [part["input_ids"].shape for part in parts] == shapes


def test_a_round_sees_every_record_before_it_repeats_one() -> None:
    records = [{"input_ids": [n], "labels": [n]} for n in range(10)]
    batches = RoundBatches(records=records, count=23, batch_size=5, seed=1)
    steps = [batch["input_ids"].ravel().tolist() for batch in batches]
    assert [len(step) for step in steps] == [5, 5, 5, 5, 3]
    assert sorted(steps[0] + steps[1]) == sorted(steps[2] + steps[3]) == list(range(10))
    assert steps[0] != steps[2]


@pytest.mark.parametrize(
    "parameters",
    [
        {"steps": 0},
        {"batchSize": 1.5},
        {"epochs": 1, "steps": 1},
        {"schedule": "cosine"},
        {"decay": 1},
    ],
)
def test_a_parameter_that_cannot_work_is_refused_by_name(parameters: dict[str, Any]) -> None:
    with pytest.raises(ContractError, match=next(iter(parameters))) as caught:
        read_settings("SFT", ["--lora"], parameters)
    assert caught.value.reason == "BadParameter"


def test_a_misspelled_target_module_is_refused(site: Site) -> None:
    task = site.exchange.init(parameters={"targetModules": ["q_proj", "v_prog"]})
    with pytest.raises(ContractError, match="v_prog"):
        site.run(task, words=("--lora",))


@pytest.mark.parametrize("fault", ["code", "pickle", "encoder", "headless"])
def test_a_base_that_is_not_a_plain_causal_model_is_refused(site: Site, fault: str) -> None:
    ran = site.base / "ran"
    if fault == "code":
        (site.base / "own.py").write_text(f"open({str(ran)!r}, 'w').close()")
        classes = {"AutoConfig": "own.Config", "AutoModelForCausalLM": "own.Model"}
        config = {"model_type": "own", "auto_map": classes}
        (site.base / "config.json").write_text(json.dumps(config))
    elif fault == "pickle":
        (site.base / "model.safetensors").unlink()
        torch.save(a_model().state_dict(), site.base / "pytorch_model.bin")
    else:
        shutil.rmtree(site.base)
        (a_model("bert") if fault == "encoder" else a_model().model).save_pretrained(site.base)
        a_tokenizer().save_pretrained(site.base)
    with pytest.raises(ContractError) as caught:
        site.begin()
    assert caught.value.reason == "ModelUnsupported"
    assert not ran.exists()
