"""`rnd.train_privately` gives each record its own gradient, whatever the model and the data are."""

import collections
import copy

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Subset

from fedtrain import Round
from fedtrain.errors import ContractError
from fedtrain.privacy import mechanism, record_gradients
from fedtrain.privacy.patients import Patients
from tests.support.privacy.hospital import (
    PATIENTS,
    classify,
    records,
    small_model,
    sum_clipped,
    watch_gradients,
)

DRAWN = [0, 1, 2, 3, 4, 5, 6]
Pair = collections.namedtuple("Pair", ["x", "y"])
PAIRS = list(records())


@pytest.fixture(params=[0, 10**9], ids=["vmap of grad", "views"])
def method(request, monkeypatch):
    """Use the method for large models, and that for small ones."""
    monkeypatch.setattr(record_gradients, "_FEW_VALUES", request.param)


@pytest.fixture
def compare(hospital_with, monkeypatch, capfd, method):
    """A function that compares two steps with their naive twin, and says whether vmap took them."""
    monkeypatch.setattr(Patients, "draw", lambda self, rate: torch.tensor(DRAWN))
    monkeypatch.setattr(mechanism, "add_noise", lambda *_: None)

    def run(model, loss, data):
        source = data if isinstance(data, DataLoader) else DataLoader(data)
        drawn = [source.collate_fn([source.dataset[index]]) for index in DRAWN]
        wanted = sum_clipped(model, loss, drawn) / 20
        sgd = torch.optim.SGD(model.parameters(), lr=0.0)
        seen = watch_gradients(sgd)
        hospital_with(model).train_by("train_privately", loss, sgd, data, steps=2)
        torch.testing.assert_close(seen, [wanted, wanted])
        return "vmap cannot" not in capfd.readouterr().err

    return run


def by_name(net, record):
    return classify(net, (record["x"], record["y"]))


def by_mean(net, record):
    return classify(net, (record[0].mean(1), record[1]))


def collate_by_name(rows):
    x, y = torch.utils.data.default_collate(rows)
    return collections.UserDict(x=x, y=y)


DATA = {
    "tensors": (records(), classify),
    "a subset": (Subset(records(200), range(50, 200)), classify),
    "arrays and numbers": ([(x.numpy(), int(y)) for x, y in PAIRS], classify),
    "dictionaries": ([{"x": x, "y": np.int64(y)} for x, y in PAIRS], by_name),
    "named tuples": ([Pair(*pair) for pair in PAIRS], lambda n, r: classify(n, (r.x, r.y))),
    "with text": ([{"x": x, "y": y, "note": "a"} for x, y in PAIRS], by_name),
    "of several lengths": ([(x.repeat(1 + y, 1), y) for x, y in PAIRS], by_mean),
    "a collator": (DataLoader(PAIRS, collate_fn=collate_by_name), by_name),
}


@pytest.mark.parametrize("name", DATA)
def test_the_loss_gets_each_record_as_its_loader_would_collate_it(compare, name):
    data, loss = DATA[name]
    assert compare(small_model(), loss, data)


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.lstm = nn.LSTM(1, 2, batch_first=True)

    def forward(self, x):
        return self.lstm(x[..., None])[0][:, -1]


def test_a_recurrent_layer_gets_the_clipped_sum(compare):
    compare(Recurrent(), classify, records())


def test_a_loss_that_branches_on_a_value_gets_a_pass_for_each_record(compare):
    def loss(net, record):
        return classify(net, record) * (2 if record[1].item() else 1)

    assert not compare(small_model(), loss, records())


def test_parameters_that_the_loss_has_captured_get_their_gradient(compare):
    model = small_model()
    weight = model[0].weight
    assert not compare(model, lambda net, r: classify(net, r) + weight.square().sum(), records())


@pytest.mark.parametrize(
    "loss",
    [lambda n, r: classify(n, r).detach(), lambda n, r: n(r[0]), lambda n, r: 1.0],
    ids=["detached", "several numbers", "a float"],
)
def test_a_loss_that_cannot_train_is_refused(hospital, loss, method):
    sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
    with pytest.raises(ContractError) as raised:
        hospital.train_by("train_privately", loss, sgd, records())
    assert raised.value.reason == "LossUnsupported"
    assert hospital.ledger.lines == ()


def test_an_error_of_the_loss_is_raised_as_it_is(hospital):
    sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
    with pytest.raises(IndexError):
        hospital.train_by("train_privately", lambda _, record: record[2], sgd, records())


def test_an_optimizer_of_another_model_is_refused_before_anything_is_spent(hospital):
    sgd = torch.optim.SGD(small_model().parameters(), lr=0.1)
    with pytest.raises(ContractError) as raised:
        hospital.train_by("train_privately", classify, sgd, records())
    assert raised.value.reason == "OptimizerUnsupported"
    assert hospital.ledger.is_new


def test_without_a_budget_it_is_ordinary_training_on_shuffled_batches(hospital):
    twin = copy.deepcopy(hospital.model)
    for rnd in hospital.enter(budget=None):
        sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.5)
        given = {"loss": classify, "patients": None, "batch": 50, "epochs": 2}
        mean = rnd.train_privately(hospital.model, sgd, records(), **given)
        rnd.submit(samples=PATIENTS)
    sgd, order = torch.optim.SGD(twin.parameters(), lr=0.5), torch.Generator().manual_seed(rnd.seed)
    total = 0
    for _ in range(2):
        for chosen in torch.randperm(PATIENTS, generator=order).split(50):
            sgd.zero_grad()
            (loss := classify(twin, records()[chosen])).backward()
            sgd.step()
            total += loss.item() * len(chosen)
    torch.testing.assert_close(hospital.model.state_dict(), twin.state_dict())
    assert mean == pytest.approx(total / (2 * PATIENTS))


@pytest.mark.parametrize("changes", [{}, {"budget": None}], ids=["private", "plain"])
def test_an_interrupted_round_continues_with_its_scheduler(hospital, monkeypatch, changes):
    resume, rates = Round.resume, []
    monkeypatch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=2, **parts))

    def attempt(number, until=None):
        def note(own, *_):
            if len(rates) == until:
                raise InterruptedError
            rates.append(own.param_groups[0]["lr"])

        sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1, momentum=0.9)
        sgd.register_step_pre_hook(note)
        given = {"scheduler": torch.optim.lr_scheduler.ExponentialLR(sgd, 0.5), "changes": changes}
        hospital.train_by("train_privately", classify, sgd, records(), attempt=number, **given)

    with pytest.raises(InterruptedError):
        attempt(1, until=5)
    attempt(2)
    assert rates == pytest.approx([0.1 * 0.5**step for step in (0, 1, 2, 3, 4, 4, 5)])
    if changes:
        attempt(3)
        torch.testing.assert_close(hospital.update(attempt=2), hospital.update(attempt=3))


def test_under_autocast_each_step_sees_the_weights_of_the_last_one(hospital, method):
    sgd = torch.optim.SGD(hospital.model.parameters(), lr=1)
    fresh = []

    def loss(net, record):
        with torch.no_grad():
            x, layer = torch.eye(4), net[0]
            wanted = nn.functional.linear(x, layer.weight.clone(), layer.bias.clone())
        fresh.append(torch.equal(layer(x), wanted))
        return classify(net, record)

    with torch.autocast("cpu", torch.bfloat16):
        hospital.train_by("train_privately", loss, sgd, records(), steps=3, microbatch=1)
    assert set(fresh) == {True}
