"""With `personalization.fineTune`, a recipe leaves each participant a model that it can open."""

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import peft
import pytest
import torch
import transformers
from safetensors.torch import load_file

from fedtrain import export
from fedtrain.contract import BASE_ENV, DATA_ENV, SCRATCH_ENV, ParticipantTask, Role, output_folder
from fedtrain.recipes.data import DataOptions
from tests.support.recipes.classifier import LABELS, ClassifierSite
from tests.support.recipes.records import prepare
from tests.support.recipes.sft import Site, write_script
from tests.support.rounds.simulator import a_training
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def fine_tuning(site: Site, attempt: int = 1, recipe=None, **parameters) -> ParticipantTask:
    """The task that the operator sends for these `fineTune.parameters`."""
    given = {"name": "SFT", "data": {"files": ["train.*"]}, "epochs": 1, "schedule": "Linear"}
    personalization = {"fineTune": {"parameters": {"learningRate": 0.02, **parameters}}}
    spec = a_training(recipe=given | (recipe or {}), personalization=personalization).spec
    return replace(
        site.task(3, attempt),
        role=Role.PERSONALIZE,
        output=output_folder(Role.PERSONALIZE, "north", 3, attempt),
        parameters=spec.fine_tune_parameters,
    )


def open_and_measure(site: Site, out: Path) -> float:
    """The loss of the exported fine-tuned model on the site's only test record. An adapter must
    be the same in its own folder, from which it is loaded."""
    (folder,) = site.federation.scratch.rglob("personal/*")
    export.export(folder, out)
    if (out / "adapter_config.json").exists():
        base = transformers.AutoModelForCausalLM.from_pretrained(site.base)
        model = peft.PeftModel.from_pretrained(base, folder)
        file = export.ADAPTER_FILE
        torch.testing.assert_close(load_file(folder / file), load_file(out / file), rtol=0, atol=0)
    else:
        model = transformers.AutoModelForCausalLM.from_pretrained(out)
    tokenizer = transformers.AutoTokenizer.from_pretrained(out)
    records, _ = prepare(site.data, DataOptions(files=("test.jsonl",)), tokenizer, out / "cache")
    ids, labels = (
        torch.tensor([list(records[0][name])]).long() for name in ("input_ids", "labels")
    )
    return model.eval()(ids, labels=labels).loss.item()


@pytest.mark.parametrize("adapters", [None, {"rank": 2, "aggregation": "Product"}])
def test_the_export_of_a_fine_tuned_model_has_the_reported_loss(site, tmp_path, adapters):
    init = site.exchange.init
    site.patch.setattr(site.exchange, "init", lambda: init(adapters=adapters))
    site.begin(*(["--lora"] if adapters else []))
    task = replace(fine_tuning(site, steps=5, batchSize=2), adapters=adapters)
    site.run(task)
    receipt = site.exchange.receipt(task)
    assert receipt.steps == 5
    assert abs(receipt.metrics["loss"] - receipt.before["loss"]) > 0.01
    assert open_and_measure(site, tmp_path / "out") == pytest.approx(receipt.metrics["loss"], 1e-4)
    assert [path.name for path in (site.exchange.root / task.output).iterdir()] == ["receipt.json"]


@pytest.mark.parametrize("words", [(), ("--lora",), ("--freeze-base",)], ids=str)
def test_a_classifier_is_fine_tuned_and_exported(tmp_path, monkeypatch, words):
    site = ClassifierSite(tmp_path, monkeypatch)
    site.begin(*words)
    site.run(task := fine_tuning(site, recipe={"name": "TextClassification", "labels": LABELS}))
    receipt = site.exchange.receipt(task)
    assert receipt.metrics.keys() >= {*receipt.before, "accuracy", "macro_f1", "only_adapted_right"}
    assert receipt.before["loss"] != receipt.metrics["loss"]
    (folder,) = site.federation.scratch.rglob("personal/*")
    assert export.export(folder, tmp_path / "out", base=str(site.base) if words else None).exists()


def test_a_resident_pod_fine_tunes_as_a_new_one_does(site):
    site.begin("--lora")
    new, resident = (fine_tuning(site, attempt, steps=3, batchSize=2) for attempt in (1, 2))
    site.run(new)
    site.run(site.task(3, epochs=2), site.exchange.evaluate(round=3), resident)
    one, other = (site.exchange.receipt(task) for task in (new, resident))
    assert (other.steps, other.before, other.metrics) == (3, one.before, one.metrics)


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.parametrize(
    ("fsdp", "words"),
    [(True, ()), *(pytest.param(fsdp, ("--lora",), marks=for_release) for fsdp in (True, False))],
)
def test_two_ranks_save_the_whole_model(site, tmp_path, fsdp, words):
    site.begin(*words)
    task = fine_tuning(site, recipe={"fsdp": fsdp}, steps=3)
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data)}
    env[SCRATCH_ENV] = str(site.federation.scratch)
    ended = site.exchange.run(write_script(site), task, processes=2, arguments=site.words, env=env)
    assert ended.code == 0, ended.log
    (metrics,) = site.federation.scratch.rglob("metrics.json")
    after = json.loads(metrics.read_text())["after"]["loss"]
    assert open_and_measure(site, tmp_path / "out") == pytest.approx(after, rel=1e-4)
