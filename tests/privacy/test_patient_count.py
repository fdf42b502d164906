"""A training gets one noisy count of the patients, recorded and charged to its budget."""

import statistics
from dataclasses import replace

import pytest
import torch

from fedtrain.contract import SCRATCH_ENV
from fedtrain.errors import DataError
from fedtrain.privacy import accounting, budget, ledger
from fedtrain.privacy.budget import AttemptBudget
from fedtrain.privacy.dpsgd import mechanism
from fedtrain.privacy.dpsgd.patients import Patients
from tests.support.privacy.hospital import BUDGET, FORMS, PATIENTS, records, watch_gradients
from tests.support.sites.offers import an_offer

pytestmark = pytest.mark.promise

TASK = replace(an_offer().task, budget=BUDGET)


@pytest.fixture
def plan(tmp_path, monkeypatch):
    """A function that plans a round on the named scratch, and returns its line or its refusal."""

    def planned(scratch, patients, batch=20):
        monkeypatch.setenv(SCRATCH_ENV, str(tmp_path / scratch))
        try:
            return AttemptBudget(TASK, None).plan(patients, batch, 1)
        except DataError as error:
            return error.reason, str(error)

    return planned


@pytest.mark.thorough
def test_counts_scatter_as_much_as_the_ledger_charges_for(plan, tmp_path, noisy_count):
    for number in range(200):
        plan(str(number), 300, batch=0)  # a refusal after the count saves the search for the noise
    counts = [ledger.read(tmp_path / str(number)).counts[0] for number in range(200)]
    drawn, noise = [count.patients for count in counts], counts[0].noise
    # Both bounds are six standard errors wide.
    assert statistics.stdev(drawn) == pytest.approx(noise, rel=0.3)
    assert statistics.mean(drawn) == pytest.approx(300, abs=0.43 * noise)


@pytest.mark.parametrize(
    ("noisy", "batch"), [(300, 20), (49, 20), (50, 20), (300, 151), (100_000, 20)]
)
def test_plans_and_refusals_depend_on_the_noisy_count_alone(plan, monkeypatch, noisy, batch):
    outcomes = []
    for exact in (noisy - 7, noisy + 7):
        monkeypatch.setattr(budget, "draw_noise", lambda _, exact=exact: noisy - exact)
        outcomes.append(plan(str(exact), exact, batch))
    assert outcomes[0] == outcomes[1]
    assert isinstance(outcomes[0], ledger.LedgerLine) == (50 <= noisy < 100_000)


def test_a_training_counts_once_and_pays_even_if_it_is_refused(plan, tmp_path, noisy_count):
    assert plan("north", 300, batch=0)[0] == "BudgetUnusable"
    known = ledger.read(tmp_path / "north")
    (count,) = known.counts
    assert known.epsilon(1e-5) == accounting.epsilon([(count.noise, 1.0, 1)], 1e-5) > 0
    line = plan("north", 5000)
    assert (line.patients, line.rate) == (count.patients, 20 / count.patients)
    assert ledger.read(tmp_path / "north").counts == (count,)


def test_the_receipt_has_the_noisy_count_and_its_cost(hospital, monkeypatch):
    monkeypatch.setattr(budget, "draw_noise", lambda _: 10.6)
    receipt = hospital.train()
    (count,), (line,) = hospital.ledger.counts, hospital.ledger.lines
    assert (receipt["samples"], receipt["steps"]) == (131, 7)
    assert receipt["epsilon"] == accounting.epsilon([count.event, line.event], 1e-5)


@pytest.mark.parametrize("form", FORMS)
def test_a_capped_batch_divides_the_sum_and_cuts_no_draw(hospital, monkeypatch, form):
    """Everybody is drawn, and has a gradient of norm 1 in the same direction."""
    monkeypatch.setattr(budget, "draw_noise", lambda _: -40)
    monkeypatch.setattr(mechanism, "add_noise", lambda *_: None)
    draw = Patients.draw
    monkeypatch.setattr(Patients, "draw", lambda self, _: draw(self, 1 - 1e-12))
    optimizer = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
    gradients = watch_gradients(optimizer)

    def loss(model, _):
        return 10 * sum(parameter.sum() for parameter in model.parameters())

    for attempt in (1, 2):  # the second one repeats the first one's line
        hospital.train_by(form, loss, optimizer, records(), batch=64, steps=1, attempt=attempt)
    assert [float(one.norm()) for one in gradients] == pytest.approx([PATIENTS / 40] * 2)
    assert {(line.patients, line.rate) for line in hospital.ledger.lines} == {(80, 0.5)}
