"""No participant's name, no new training and no missing budget passes the limit of a site."""

import shutil
import time
from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.cli import main
from fedtrain.contract import LEDGER_ENV, SCRATCH_ENV, Role
from fedtrain.errors import ContractError, DataError, TryAgain
from fedtrain.privacy import accounting, ledger
from fedtrain.privacy.budget import AttemptBudget, check_limit
from tests.support.privacy import forks
from tests.support.privacy.hospital import BUDGET, PATIENTS
from tests.support.privacy.ledger_entries import LINE
from tests.support.sites.offers import an_offer

pytestmark = pytest.mark.promise

RELEASED = Path(__file__).parent / "released" / "privacy"
"""Written by version 0.1.0: a limit of 9, and round 1 of 3 of the training OLD, which ran twice."""
OLD, FIRST, SECOND = "0a0a0a0a-old", "1b1b1b1b-first", "2c2c2c2c-second"


class Site:
    """A site's ledger, in which the library plans and spends as it does in a participant's pod."""

    def __init__(self, folder, monkeypatch):
        self.folder, self._monkeypatch = folder, monkeypatch
        ledger.mark_site(folder)

    def task(self, name, uid, scratch=None, **changes):
        self._monkeypatch.setenv(SCRATCH_ENV, str(scratch or self.folder / name))
        self._monkeypatch.setenv(LEDGER_ENV, str(self.folder / (scratch.name if scratch else name)))
        return replace(an_offer().task, participant=name, uid=uid, **{"budget": BUDGET, **changes})

    def train(self, name, uid, rounds=(1, 2, 3), accepted=None, **changes):
        for number in rounds:
            attempt = AttemptBudget(self.task(name, uid, round=number, **changes), accepted)
            attempt.spend(line := attempt.plan(PATIENTS, 20, 1))
        return line

    def refusal(self, *given, **named):
        with pytest.raises(DataError) as raised:
            self.train(*given, **named)
        return raised.value

    @property
    def spent(self):
        return ledger.read(self.folder).epsilon(1e-5)


@pytest.fixture
def site(tmp_path, monkeypatch):
    return Site(tmp_path / "scratch", monkeypatch)


@pytest.mark.parametrize("name", ["north", "north-clinic", "privacy"])
@pytest.mark.parametrize("limited", ["", "north", "south", None])
def test_a_second_training_finds_the_limit_and_what_is_spent_under_any_name(site, name, limited):
    if limited is not None:
        ledger.set_limit(site.folder / limited, 8.5, 1e-5)
    site.train("north", FIRST)
    before = site.spent
    assert site.refusal(name, SECOND).reason == "BudgetSpent"
    assert site.spent == before, "a refused training does not even count the patients"


def test_the_smallest_limit_of_a_site_wins(site):
    ledger.set_limit(site.folder, 100, 1e-5)
    ledger.set_limit(site.folder / "south", 1, 1e-5)
    assert site.refusal("north", FIRST).reason == "BudgetSpent"


def test_a_scratch_that_links_to_another_disk_still_belongs_to_the_site(site, tmp_path):
    (tmp_path / "disk").mkdir()
    (site.folder / "north").symlink_to(tmp_path / "disk")
    ledger.set_limit(site.folder, 8.5, 1e-5)
    site.train("south", FIRST)
    assert site.refusal("north", SECOND).reason == "BudgetSpent"


def test_a_budget_counts_for_each_participant_and_the_limit_for_all(site):
    for number in (1, 2, 3):
        for name in ("north", "south"):
            site.train(name, FIRST, [number])
    assert ledger.read(site.folder / "south").epsilon(1e-5, FIRST) <= 8 < site.spent
    assert site.refusal("west", SECOND).reason == "BudgetSpent"


def test_a_participant_leaves_room_for_the_rounds_of_another_at_its_site(site):
    ledger.set_limit(site.folder, 9, 1e-5)
    site.train("north", FIRST, [1])
    assert site.refusal("south", FIRST, [1]).reason == "BudgetSpent"
    site.train("north", FIRST, [2, 3])


def test_a_later_smaller_budget_does_not_become_the_limit(site):
    site.train("south", FIRST, [1])
    site.train("north", SECOND, budget=BUDGET | {"epsilon": 1.0})
    assert ledger.read(site.folder).limit.epsilon == 8


def test_a_new_training_is_refused_with_an_epsilon_that_lasts_for_all_its_rounds(site):
    site.train("north", FIRST, [1, 2])
    refusal = site.refusal("north", SECOND)
    assert ledger.read(site.folder / "north").lines_of(SECOND) == ()
    left = float(str(refusal).split("a new training with epsilon ")[1].split()[0])
    site.train("north", SECOND, budget=BUDGET | {"epsilon": left})
    assert 7 < site.spent <= 8


def test_a_training_that_nearly_fits_adds_noise_and_finishes(site):
    ledger.set_limit(site.folder, 7.5, 1e-5)
    line = site.train("north", FIRST, [1, 2, 3, 3])
    assert line.noise > accounting.plan(BUDGET, PATIENTS, 20, 1).noise
    assert site.spent <= 7.5


@pytest.mark.processes
def test_participants_that_record_at_the_same_time_cannot_pass_the_limit(site, monkeypatch):
    limit = accounting.epsilon([LINE.event] * 3, 1e-5)
    ledger.set_limit(site.folder, limit * 1.01, 1e-5)

    check_limits = ledger.Ledger.check_limits

    def check_slowly(known, uid):  # so that without the lock, all would read before one writes
        time.sleep(0.05)
        check_limits(known, uid)

    monkeypatch.setattr(ledger.Ledger, "check_limits", check_slowly)

    def record(number):
        try:
            ledger.record(site.folder / f"name-{number}", replace(LINE, uid=f"uid-{number}"))
        except ledger.BudgetSpentError:
            return 65
        return 0

    children = [forks.start(lambda number=number: record(number)) for number in range(8)]
    assert sorted(forks.end(child) for child in children) == [0] * 3 + [65] * 5
    assert site.spent == limit


@pytest.mark.parametrize("on_a_claim", [False, True])
def test_a_training_of_the_last_release_continues_and_counts_for_the_site(
    site, tmp_path, on_a_claim
):
    scratch = tmp_path / "claim" if on_a_claim else site.folder / "north"
    shutil.copytree(RELEASED, scratch / "privacy")
    (scratch / "opened").mkdir()
    first, _ = ledger.read(scratch).lines
    for number in (2, 3):
        line = site.train("north", OLD, [number], accepted=(1, 1), scratch=scratch)
        assert replace(line, round=1) == first
    assert site.spent == accounting.epsilon([first.event] * 4, 1e-5)
    assert ledger.read(site.folder).limit.epsilon == 9
    assert site.refusal("south", SECOND).reason == "BudgetSpent"
    assert (scratch / "opened").exists()


@pytest.mark.parametrize("role", [Role.TRAIN, Role.EVALUATE, Role.PERSONALIZE])
def test_work_without_a_budget_needs_the_owners_permission_and_is_recorded(site, role, capsys):
    ledger.set_limit(site.folder, 1, 1e-5)
    assert main.main(["privacy", "allow", SECOND, "--folder", str(site.folder)]) == 0
    with pytest.raises(DataError) as raised:
        check_limit(site.task("north", FIRST, role=role, budget=None))
    assert raised.value.reason == "BudgetRequired"
    check_limit(site.task("north", SECOND, role=role, budget=None))
    assert ledger.read(site.folder / "north").unbounded == (
        ledger.UnboundedTraining(uid=SECOND, training="digits"),
    )
    assert main.main(["privacy", "show", str(site.folder)]) == 0
    assert "unbounded" in capsys.readouterr().out


def test_without_a_limit_of_the_owner_work_without_a_budget_is_only_recorded(site):
    check_limit(site.task("north", SECOND, budget=None))
    assert [entry.uid for entry in ledger.read(site.folder / "north").unbounded] == [SECOND]
    assert "No epsilon bounds" in ledger.read(site.folder).summary()
    site.train("north", FIRST, [1])


def test_outside_a_site_a_new_ledger_records_a_script_without_a_budget(hospital):
    next(hospital.enter(budget=None))
    assert [entry.training != "" for entry in hospital.ledger.unbounded] == [True]


def test_only_a_scratch_without_a_ledger_may_fail_to_record_work_without_a_budget(site, capsys):
    (site.folder / "north").write_text("a file")
    check_limit(site.task("north", SECOND, budget=None))
    assert "cannot start a privacy ledger" in capsys.readouterr().err
    site.train("south", FIRST, [1])
    with pytest.raises(TryAgain) as raised:
        check_limit(site.task("north", SECOND, budget=None))
    assert raised.value.reason == "LedgerFailed"


def test_a_script_without_a_budget_is_stopped_before_its_round(hospital):
    ledger.set_limit(hospital.federation.scratch, 1, 1e-5)
    with pytest.raises(DataError) as raised:
        next(hospital.enter(budget=None))
    assert raised.value.reason == "BudgetRequired"
    assert hospital.sent() == []


def test_the_command_in_the_failure_completes_a_restored_ledger(site):
    path = site.folder / "north" / "privacy" / "ledger.json"
    budget = BUDGET | {"rounds": 9}
    site.train("north", FIRST, [1], budget=budget)
    backup = path.read_bytes()
    site.train("north", FIRST, [2, 3, 4], budget=budget)
    site.train("north", FIRST, [4], budget=budget, attempt=2)
    spent = site.spent
    path.write_bytes(backup)
    refusal = site.refusal("north", FIRST, [5], accepted=(4, 2), budget=budget)
    assert refusal.reason == "LedgerMissing"
    for _ in range(2):
        assert main.main(str(refusal).split("`")[1].split()[1:]) == 0
        assert site.spent == spent
    assert ledger.read(site.folder / "north").predictable_lines == ()
    site.train("north", FIRST, [5], accepted=(4, 2), budget=budget)


def test_a_limit_on_an_old_claim_does_not_replace_a_lower_one_of_the_site(site, tmp_path):
    claim = tmp_path / "claim"
    ledger.set_limit(claim, 20, 1e-5)
    site.train("north", FIRST, rounds=(1,), scratch=claim)
    ledger.set_limit(site.folder / "claim", site.spent, 1e-5)
    assert site.refusal("north", FIRST, rounds=(2,), scratch=claim).reason == "BudgetSpent"


def test_a_separate_ledger_does_not_take_over_what_the_default_one_has_spent(
    site, tmp_path, monkeypatch
):
    site.train("north", FIRST)
    children = Site(tmp_path / "ledgers" / "children", monkeypatch)
    ledger.set_limit(children.folder, 8, 1e-5)
    children.train("north", SECOND, scratch=site.folder / "north")
    assert ledger.read(children.folder / "north").lines_of(FIRST) == ()


def test_the_uid_of_the_first_training_brings_no_larger_budget_under_another_name(site):
    site.train("north", FIRST, budget={**BUDGET, "epsilon": 1.0})
    before = site.spent
    with pytest.raises(ContractError) as raised:
        site.train("north-clinic", FIRST)
    assert raised.value.reason == "BudgetChanged"
    assert site.spent == before
