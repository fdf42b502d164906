"""Tests `rnd.private`: how a participant trains with a privacy budget, what it sends, and how much
of the budget it spends.
"""

import itertools
import json
from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from fedtrain.contract import SCRATCH_ENV
from fedtrain.errors import ContractError, DataError
from fedtrain.participant.loop import rounds
from fedtrain.privacy import ledger
from tests.support.privacy.hospital import PATIENTS, Hospital, records, train

pytestmark = pytest.mark.promise


def test_a_round_is_trained_written_down_and_sent_without_numbers_of_patients(hospital):
    receipt = hospital.train()
    (line,) = hospital.ledger.lines
    assert (line.round, line.attempt, line.patients, line.steps) == (1, 1, PATIENTS, 6)
    assert receipt["samples"] == PATIENTS
    assert receipt["steps"] == line.steps
    assert receipt["metrics"] == {}
    assert receipt["seconds"] == 0
    assert receipt["epsilon"] == hospital.ledger.epsilon(line.delta)
    assert all(delta.any() for delta in hospital.update().values())


def test_two_attempts_with_the_same_seed_and_data_send_different_updates(hospital):
    hospital.train(attempt=1)
    hospital.train(attempt=2)
    first, second = hospital.update(attempt=1), hospital.update(attempt=2)
    assert all((first[name] != second[name]).any() for name in first)
    assert [line.attempt for line in hospital.ledger.lines] == [1, 2]


def test_metrics_go_to_the_scratch_and_nothing_about_them_to_the_log(hospital, capfd):
    for rnd in hospital.enter():
        sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
        train(*rnd.private(hospital.model, sgd, records(), patients=None, batch=20))
        rnd.submit(samples=31719, metrics={"mean_age": 61.37, "broken": float("nan")})
    log = "".join(capfd.readouterr())
    assert not [word for word in ("31719", "mean_age", "61.37", "broken") if word in log]
    (file,) = hospital.federation.scratch.rglob("metrics.jsonl")
    line = {"round": 1, "attempt": 1, "samples": 31719, "metrics": {"mean_age": 61.37}}
    assert json.loads(file.read_text()) == line


def test_later_rounds_use_the_number_of_patients_that_the_site_stated_first(hospital):
    hospital.train(1, data=records(129), batch=20)
    receipt = hospital.train(2, data=records(190), batch=20)
    first, second = hospital.ledger.lines
    assert (first.patients, receipt["samples"]) == (129, 129)
    assert replace(second, round=1) == first


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("private", "budget", "name"),
    [
        ({"batch": 21}, {}, "batch is 21; this training began with 20"),
        ({"epochs": 2}, {}, "epochs is 2; this training began with 1"),
        ({}, {"epsilon": 9.0}, "epsilon is 9; this training began with 8"),
        ({}, {"delta": 1e-6}, "delta is 1e-06; this training began with 1e-05"),
        ({}, {"rounds": 4}, "rounds is 4; this training began with 3"),
    ],
)
def test_a_training_cannot_change_its_numbers(hospital, private, budget, name):
    hospital.train(1)
    hospital.budget |= budget
    with pytest.raises(ContractError, match=name) as raised:
        hospital.train(2, **private)
    assert raised.value.reason == "BudgetChanged"
    assert len(hospital.ledger.lines) == 1


@pytest.mark.thorough
def test_steps_take_the_place_of_epochs_and_the_noise_is_made_for_them(hospital):
    assert [hospital.train(number, steps=7)["steps"] for number in (1, 2, 3)] == [7, 7, 7]
    assert hospital.train(3, 2, steps=7)["epsilon"] == pytest.approx(8, abs=0.05)
    assert hospital.ledger.lines[0].epochs == pytest.approx(7 * 20 / PATIENTS)
    with pytest.raises(ContractError, match="steps is 8; this training began with 7"):
        hospital.train(3, 3, steps=8)


def test_steps_also_count_without_a_budget(hospital):
    def body(net, optimizer, loader):
        assert [loader.ends_step for _ in loader] == [True] * 7

    hospital.train(steps=7, body=body, changes={"budget": None})


@pytest.mark.thorough
def test_a_budget_that_is_spent_stops_the_training_before_it_trains(hospital):
    trained = []

    def noticed(net, optimizer, loader):
        trained.append(True)
        train(net, optimizer, loader)

    def spend():
        for number in range(1, 10):
            hospital.train(number, body=noticed)

    sentence = r"^one more round would take north to epsilon 8\.\d\d of 8, the budget of this"
    with pytest.raises(DataError, match=sentence) as raised:
        spend()
    assert raised.value.reason == "BudgetSpent"
    # fedtrain plans the noise for a tenth more rounds than the budget names, rounded up: 4 instead
    # of 3.
    assert len(trained) == len(hospital.ledger.lines) == 4


def test_the_limit_of_a_site_ends_a_training_in_the_middle_and_the_next_one_at_once(
    hospital,
):
    hospital.train(1)
    spent = hospital.ledger.epsilon(1e-5)
    ledger.set_limit(hospital.federation.scratch, spent * 1.01, 1e-5)
    with pytest.raises(DataError, match="the limit for all trainings") as raised:
        hospital.train(2)
    assert raised.value.reason == "BudgetSpent"
    with pytest.raises(DataError, match=r"limit of .* for all trainings") as raised:
        hospital.train(1, 3, changes={"training": "another", "uid": "9999-0000"})
    assert raised.value.reason == "BudgetSpent"
    assert len(hospital.ledger.lines) == 1


def test_a_round_that_was_accepted_must_be_in_the_ledger(hospital):
    hospital.train(1)
    hospital.federation.accept(1, {"north": (1, 1)})
    hospital.train(2)
    (hospital.federation.scratch / "privacy" / "ledger.json").unlink()
    with pytest.raises(DataError, match="north took part in round 1") as raised:
        hospital.train(2, 2)
    assert raised.value.reason == "LedgerMissing"


def test_a_damaged_ledger_stops_the_participant(hospital):
    hospital.train(1)
    path = hospital.federation.scratch / "privacy" / "ledger.json"
    path.write_text(path.read_text()[:-20])
    with pytest.raises(DataError, match=r"ledger\.json is damaged") as raised:
        hospital.train(2)
    assert raised.value.reason == "LedgerDamaged"


def test_a_budget_needs_a_scratch_volume(hospital, monkeypatch):
    monkeypatch.delenv(SCRATCH_ENV)
    with pytest.raises(ContractError, match="set scratch for north") as raised:
        hospital.train()
    assert raised.value.reason == "NoScratch"


def test_frozen_layers_get_no_noise(hospital):
    hospital.model[0].requires_grad_(False)
    hospital.train()
    changed = {name: bool(delta.any()) for name, delta in hospital.update().items()}
    assert changed == {"0.weight": False, "0.bias": False, "2.weight": True, "2.bias": True}


def test_without_a_budget_the_script_gets_its_model_and_optimizer_and_a_shuffled_loader(
    hospital: Hospital,
):
    orders = []
    for attempt in (1, 2):
        for rnd in hospital.enter(attempt=attempt, budget=None):
            optimizer = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
            data = TensorDataset(torch.arange(50))
            net, same, loader = rnd.private(
                hospital.model, optimizer, data, patients=None, batch=20, epochs=2
            )
            assert net is hospital.model
            assert same is optimizer
            orders.append([batch.tolist() for (batch,) in loader])
            assert len(loader) == len(orders[-1]) == 6
            rnd.submit(samples=50, metrics={"loss": 1.0})
    assert orders[0] == orders[1]
    one, two = [*itertools.chain(*orders[0][:3])], [*itertools.chain(*orders[0][3:])]
    assert sorted(one) == sorted(two) == list(range(50))
    assert one != two
    assert hospital.receipt()["metrics"] == {"loss": 1.0}
    assert "epsilon" not in hospital.receipt()
    assert hospital.ledger.lines == ()


def test_a_script_without_a_federation_needs_no_budget(monkeypatch):
    monkeypatch.delenv("FEDTRAIN_TASK", raising=False)
    model = nn.Linear(4, 2)
    for rnd in rounds(model):
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        loader = DataLoader(records(), batch_size=7)
        net, optimizer, loader = rnd.private(model, optimizer, loader, patients=None, batch=60)
        train(net, optimizer, loader)
        assert len(loader) == 2
        rnd.submit(samples=PATIENTS)
