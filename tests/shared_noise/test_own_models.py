"""How the operator, the recipes and a Trainer treat Alone and fineTune with a privacy budget."""

import json
from dataclasses import replace

import pytest
import transformers

from fedoperator.cli.main import main
from fedtrain import hf
from fedtrain.contract import LOCAL_ONLY_ENV, Role, output_folder
from fedtrain.errors import ContractError, DataError
from fedtrain.files.model_history import find_history
from tests.support.recipes.classifier import ClassifierSite, an_encoder
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import a_cluster, a_training

PRIVATE = {
    "privacy": {"budget": {"epsilon": 3, "delta": 1e-5}},
    "participants": [{"name": name, "scratch": {"claimName": name}} for name in ("north", "south")],
}
SPEC = {"evaluation": {"baselines": ["Alone"]}, "personalization": {"fineTune": {}}, **PRIVATE}
ROLES = (Role.PERSONALIZE, Role.ALONE)


def test_they_get_new_pods_that_take_no_further_task():
    cluster = a_resident_cluster(rounds=1, **SPEC).run_to_end()
    assert cluster.training.status.phase == "Succeeded"
    own = [workload for key, workload in cluster.workloads.items() if key.role in ROLES]
    assert [(one.resident, one.task.budget["epsilon"]) for one in own] == [(False, 3)] * 4


def test_the_status_takes_no_numbers_from_them():
    cluster = a_cluster(rounds=1, **SPEC).in_round(1)
    for role in ROLES:
        for _ in range(9):
            if not cluster.active_tasks(role):
                cluster.succeed_all()
        for key in cluster.active_tasks(role):
            cluster.succeed(key, samples=61, metrics={"age": 61}, before={"age": 61})
    cluster.settle()
    assert cluster.training.status.phase == "Succeeded"
    status = cluster.round(1).status
    tasks = [*status.personalization, *status.alone]
    assert [(t.state, t.samples, t.metrics) for t in tasks] == [("Reported", None, {})] * 4
    assert not any(task.before for task in status.personalization)


@pytest.mark.parametrize(
    ("private", "given", "rate"),
    [({}, {}, 0.003), (PRIVATE, {}, 0.001), (PRIVATE, {"learningRate": 0.003}, 0.003)],
)
def test_a_recipe_adapts_a_private_model_at_a_third_of_its_rate(private, given, rate):
    recipe = {"name": "SFT", "learningRate": 0.003, "data": {"files": ["*"], "holdOut": 0.1}}
    spec = a_training(recipe=recipe, personalization={"fineTune": {"parameters": given}}, **private)
    assert spec.spec.fine_tune_parameters["learningRate"] == pytest.approx(rate)


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = ClassifierSite(tmp_path, monkeypatch)
    site.begin("--freeze-base", "--one-record-per-patient")
    monkeypatch.setenv(LOCAL_ONLY_ENV, "1")
    return site


def run_locally(site, role, number=2, attempt=1, **parameters):
    output = output_folder(role, "north", number, attempt)
    site.run(task := replace(site.task(number, attempt, **parameters), role=role, output=output))
    return site.exchange.receipt(task)


@pytest.mark.thorough
def test_a_recipe_skips_the_records_that_the_private_training_skips(site):
    clean = run_locally(site, Role.ALONE)
    with (site.data / "train.jsonl").open("a") as file:
        file.write("not JSON\n" * 20 + json.dumps({"text": "w10", "label": "unknown"}) + "\n")
    assert run_locally(site, Role.ALONE, attempt=2).metrics == clean.metrics
    (site.data / "train.jsonl").write_text("not JSON\n")
    with pytest.raises(DataError) as raised:
        run_locally(site, Role.ALONE, attempt=3)
    assert raised.value.reason == "NoSamples"


@pytest.mark.thorough
def test_a_recipes_schedule_spans_the_rounds_that_it_trains_alone(site):
    short, long = (
        run_locally(site, Role.ALONE, attempt=rounds, rounds=rounds, schedule="Linear")
        for rounds in (2, 60)
    )
    assert long.metrics == short.metrics


def test_an_adapted_model_does_not_inherit_the_guarantee(site, tmp_path):
    file = site.exchange.root / site.exchange.model.path / "manifest.json"
    budget = {"round": 2, "measured": {"budgetEpsilon": 3, "budgetDelta": 1e-5}}
    file.write_text(json.dumps(json.loads(file.read_text()) | budget))
    run_locally(site, Role.PERSONALIZE)
    (folder,) = site.federation.scratch.rglob("personal/*")
    shared, own = (record.privacy for record in find_history(folder))
    assert ("epsilon 3" in shared, own) == (True, "none")
    assert main(["export", str(folder), str(tmp_path / "out"), f"--base={site.base}"]) == 0
    card = (tmp_path / "out" / "README.md").read_text()
    assert "this model is not private" in card
    assert "| Differential privacy | none |" in card
    assert "| Digest of the fine-tuned model |" in card


def test_a_trainer_may_not_report_its_losses_elsewhere(monkeypatch, tmp_path):
    monkeypatch.setenv(LOCAL_ONLY_ENV, "1")
    args = transformers.TrainingArguments(str(tmp_path), use_cpu=True, report_to=[])
    trainer = transformers.Trainer(an_encoder(), args)
    trainer.args.push_to_hub = True
    with pytest.raises(ContractError) as raised:
        hf.train_each_round(trainer)
    assert raised.value.reason == "BudgetUnsupported"
