"""A model's card is true for every training that went into its weights."""

import json

import numpy as np
import pytest
from safetensors.numpy import save_file

from fedoperator.rounds.model import card_facts
from fedoperator.sites.records.ledger import spending
from fedoperator.sites.records.ledger.location import Location
from fedtrain import export
from fedtrain.aggregation import manifest_builder
from fedtrain.aggregation.storage.checkpoint_import import import_model
from fedtrain.aggregation.storage.earlier_model import copy_model
from fedtrain.cards import model_card
from fedtrain.contract import BASE_ENV, ContinueTask, ImportTask, ModelRef, Role, TrainingFacts
from fedtrain.privacy import accounting
from tests.support.models.adapters import Training
from tests.support.privacy.shared_budget import BUDGET, RATE, a_task, spend
from tests.support.rounds.simulator import a_cluster, sharing_noise

HISTORY = "fedtrain-history.json"
UID = "0123-4567"


def weights():
    return {"w": np.full(3, 0.1, np.float32)}


@pytest.fixture
def train(tmp_path, monkeypatch):
    """Runs a training of one round, and returns the folder of its model."""

    def run(name, source=None, epsilon=None, member="north"):
        training, model = Training(tmp_path / name, monkeypatch), weights()
        root = training.exchange.root
        if source is None:
            training.begin(model)
        else:
            about = {"training": name, "uid": UID, "round": 0, "attempt": 1}
            task = ImportTask(**about, source=str(source), output="global/0/1")
            digest = import_model(task, root).result["digest"]
            training.exchange.model = ModelRef(path="global/0/1", digest=digest)
        update = training.train(member, model, lambda: np.add(model["w"], 1, out=model["w"]))
        budget = None
        if epsilon is not None:  # the aggregator knows of the noise only through the receipt
            budget, file = {"epsilon": epsilon, "delta": 1e-5, "rounds": 1}, update / "receipt.json"
            file.write_text(json.dumps(json.loads(file.read_text()) | {"epsilon": epsilon / 2}))
        training.aggregate(budget=budget)
        return training.folder

    return run


def exported(folder, out, origin=None, dtype="fp32"):
    export.export(folder, out, dtype)
    model_card.write_card(folder, out, origin, None)
    return out


def read_card(out):
    """The card's own rows by name, and the privacy of each earlier training."""
    lines = (out / "README.md").read_text().splitlines()
    rows = [line[2:-2].split(" | ") for line in lines if line.startswith("| ")]
    own = {row[0]: row[1] for row in rows if len(row) == 2}
    return own, [row[-1] for row in rows if len(row) == 5][1:]


def as_released(folder):
    """Versions before 0.3.0 recorded neither a history nor the budget."""
    schema, manifest = (folder / name for name in ("schema.json", "manifest.json"))
    known = {k: v for k, v in json.loads(schema.read_text()).items() if k in ("version", "tensors")}
    schema.write_text(json.dumps(known))
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"measured": {}}))
    return folder


SOURCES = {
    "a model's folder": lambda folder, _: folder,
    "its file": lambda folder, _: folder / "model.safetensors",
    "an export": exported,
    "an export in bf16": lambda folder, out: exported(folder, out, dtype="bf16"),
}


@pytest.mark.parametrize("pass_on", SOURCES.values(), ids=SOURCES)
def test_a_card_lists_every_earlier_training(train, tmp_path, pass_on):
    plain = train("plain")
    second = train("second", pass_on(plain, tmp_path / "1"), epsilon=8)
    third = train("third", pass_on(second, tmp_path / "2"), epsilon=3)
    own, earlier = read_card(exported(third, tmp_path / "3"))
    stated = own["Differential privacy"]
    assert stated.startswith("this training only: at most epsilon 3 for each person, with delta")
    assert "every participant ran fedtrain 0.4.0 or later" in stated
    assert earlier == ["none", stated.replace("epsilon 3", "epsilon 8")]
    assert "| second | 1 |" in (tmp_path / "3/README.md").read_text()


@pytest.mark.parametrize("pass_on", SOURCES.values(), ids=SOURCES)
def test_a_card_names_the_participants_who_have_left(train, tmp_path, pass_on):
    second = train("second", pass_on(train("first", member="lakeside"), tmp_path / "1"))
    out = exported(train("third", pass_on(second, tmp_path / "2"), member="south"), tmp_path / "3")
    assert "| 1 | lakeside |" in (out / "README.md").read_text()
    trainings = json.loads((out / HISTORY).read_text())["trainings"]
    assert [one["participants"] for one in trainings] == [["lakeside"], ["north"], ["south"]]


@pytest.mark.stored
def test_a_history_without_names_says_that_they_are_unknown(train, tmp_path):
    file = exported(train("first"), tmp_path / "1") / HISTORY
    document = json.loads(file.read_text())
    del document["trainings"][0]["participants"]
    file.write_text(json.dumps(document))
    out = exported(train("second", file.parent), tmp_path / "2")
    assert "| 1 | unknown |" in (out / "README.md").read_text()


def test_an_unknown_start_is_not_covered(train, tmp_path):
    save_file(weights(), tmp_path / "foreign.safetensors")
    for name, source in (("script", None), ("foreign", tmp_path / "foreign.safetensors")):
        own, earlier = read_card(exported(train(name, source, epsilon=3), tmp_path / f"{name}-out"))
        assert own["Starting model"].startswith("not covered")
        assert earlier == []


@pytest.mark.promise
def test_the_noise_of_a_released_version_is_never_promised(train, tmp_path):
    old = as_released(train("old", epsilon=8))
    stored = TrainingFacts(name="old", privacy="at most epsilon 8 for each patient")
    stated = read_card(exported(old, tmp_path / "1", stored))[0]["Differential privacy"]
    assert "epsilon 8 for each person, but do not rely on it" in stated
    for name, source in (("a", tmp_path / "1"), ("b", old)):
        own, (earlier,) = read_card(exported(train(name, source, epsilon=3), tmp_path / f"{name}2"))
        assert "do not rely on it" in earlier
        assert "do not rely on it" not in own["Differential privacy"]
    new = exported(train("new", epsilon=8), tmp_path / "2")
    cards = [(folder / "README.md").read_text() for folder in (tmp_path / "1", new)]
    assert ["noise was predictable" in card for card in cards] == [True, False]


def test_a_sites_result_passes_on_what_its_card_says(train, tmp_path):
    first = train("first", epsilon=8)
    result = exported(first, tmp_path / "result", TrainingFacts(name="first", privacy="none"))
    assert read_card(exported(train("a", result), tmp_path / "a2"))[1] == ["none"]
    # A result of a released agent has no history file, but the model as it arrived.
    (result / HISTORY).unlink()
    first.rename(result / "received")
    assert "epsilon 8" in read_card(exported(train("b", result), tmp_path / "b2"))[1][0]


def test_a_base_model_passes_its_history_on(train, tmp_path, monkeypatch):
    monkeypatch.setenv(BASE_ENV, str(exported(train("plain"), tmp_path / "base")))
    assert read_card(exported(train("second", epsilon=3), tmp_path / "out"))[1] == ["none"]


@pytest.mark.parametrize("pass_on", [SOURCES["a model's folder"], exported])
def test_a_statement_about_other_weights_is_not_believed(train, tmp_path, capsys, pass_on):
    source = pass_on(train("first", epsilon=1), tmp_path / "1")
    (source / "model.safetensors").unlink()
    save_file(weights(), source / "model.safetensors")
    own, earlier = read_card(exported(train("second", source), tmp_path / "2"))
    assert (own["Starting model"].partition(":")[0], earlier) == ("not covered", [])
    assert "other weights" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("change", "count"),
    [
        ({"name": "<b>\n# x", "privacy": "[a](b) | c"}, 1),
        ({"round": "<b>"}, 0),
        ({"name": []}, 0),
        ({"participants": ["<b>|"]}, 1),
        ({"participants": "ab"}, 0),
        ({"participants": [1]}, 0),
    ],
)
def test_a_statement_from_a_file_stays_text_or_is_dropped(train, tmp_path, change, count):
    file = exported(train("first"), tmp_path / "1") / HISTORY
    document = json.loads(file.read_text())
    document["trainings"][0] |= change
    file.write_text(json.dumps(document))
    out = exported(train("second", file.parent), tmp_path / "2")
    assert len(read_card(out)[1]) == count
    outside_code = "".join((out / "README.md").read_text().split("`")[::2])
    assert not {"<", "["} & set(outside_code)


@pytest.mark.promise
def test_a_released_result_of_unknown_privacy_still_warns_of_its_noise(train, tmp_path):
    old = as_released(train("old", epsilon=8))
    result = exported(old, tmp_path / "result")
    (result / HISTORY).unlink()
    manifest = old.rename(result / "received") / "manifest.json"
    # A site's copy of the manifest has nothing about the participants' updates.
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"accepted": []}))
    (earlier,) = read_card(exported(train("next", result), tmp_path / "out"))[1]
    assert earlier.startswith("unknown")
    assert "predictable" in earlier


@pytest.mark.promise
@pytest.mark.parametrize("make", [as_released, lambda folder: folder], ids=["old", "new"])
def test_noise_that_is_known_to_be_predictable_is_not_hedged(train, tmp_path, make):
    known = "not guaranteed: 1 of 1 updates had predictable noise"
    origin = TrainingFacts(name="first", privacy=known)
    out = exported(make(train("first", epsilon=8)), tmp_path / "out", origin)
    assert read_card(out)[0]["Differential privacy"] == known


@pytest.mark.promise
def test_the_condition_of_shared_noise_is_on_the_card_and_in_a_later_models_history(
    train, tmp_path
):
    condition = "one honest key holder, and no more colluding participants than the roster allows"
    cluster = a_cluster(**sharing_noise(rounds=1)).run_to_end()
    (task,) = (w.task for key, w in cluster.workloads.items() if key.role is Role.AGGREGATE)
    first = train("first", epsilon=3)
    manifest = json.loads((first / "manifest.json").read_text())
    manifest["measured"] = manifest_builder._record_budget(task)
    (first / "manifest.json").write_text(json.dumps(manifest))
    for name, source in (("copy", None), ("training", card_facts.collect(cluster.training, 1))):
        out = exported(first, tmp_path / name, source)
        stated = read_card(out)[0]["Differential privacy"]
        assert "at most epsilon 3" in stated
        assert condition in stated
        assert "0.3.0" not in (out / "README.md").read_text(), "earlier versions refuse such tasks"
    own, (earlier,) = read_card(exported(train("second", out, epsilon=8), tmp_path / "second-out"))
    assert condition in earlier
    assert "key holder" not in own["Differential privacy"]


def test_a_sites_card_has_both_totals_and_the_colluders_of_its_own_roster(train, tmp_path):
    root = tmp_path / "site"
    folder = Location(root).folder
    folder.mkdir(parents=True)
    for attempt in (1, 2):
        spend(folder, a_task(attempt=attempt), minimum=6, colluders=2)
    stated = spending.describe(root, "bank", a_task().uid, "epsilon 0.1")
    origin = TrainingFacts(name="first", privacy=stated)
    result = exported(train("first", epsilon=3), tmp_path / "result", origin)
    _, (earlier,) = read_card(exported(train("second", result), tmp_path / "second-out"))
    noise = accounting.calibrate_noise(3, 1e-5, RATE, BUDGET["rounds"])
    sealed, unsealed = (
        accounting.format_epsilon(accounting.epsilon([event], 1e-5))
        for event in ((noise, RATE, 1), (noise / 2, RATE, 2))
    )
    for text in (read_card(result)[0]["Differential privacy"], earlier):
        assert f"epsilon {sealed} for each person at the site bank" in text
        assert "one honest key holder, and at most 2 colluding participants" in text
        assert f"keys leak: epsilon {unsealed}" in text


@pytest.mark.promise
@pytest.mark.parametrize("epsilon", [None, 2])
def test_the_card_and_the_operator_learn_of_any_training_without_noise(train, tmp_path, epsilon):
    second = train("second", train("first", epsilon=epsilon), epsilon=3)
    about = {"training": "third", "uid": UID, "round": 0, "attempt": 1, "source": str(second)}
    imported = import_model(ImportTask(**about, output="global/0/1"), tmp_path).result
    pinned = {"earlier": "second", "digest": imported["digest"], "privacy": "epsilon 3"}
    copied = copy_model(ContinueTask(**about, **pinned, output="global/0/2"), tmp_path).result
    card = (exported(second, tmp_path / "out") / "README.md").read_text()
    found = "withoutNoise" in imported, "withoutNoise" in copied, "whole has no guarantee" in card
    assert found == (epsilon is None,) * 3
