import json
import os
from dataclasses import replace

import pytest

from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import BudgetChangedError, BudgetSpentError, LedgerError, Limit
from tests.support.privacy.ledger_entries import LINE

pytestmark = pytest.mark.promise


def test_a_volume_without_files_has_a_ledger_without_lines(tmp_path):
    found = ledger.read(tmp_path)
    assert found.lines == ()
    assert found.limit is None
    assert found.epsilon(1e-5) == 0


def test_a_training_spends_until_its_budget_and_not_more(tmp_path):
    def spend():
        for number in range(1, 100):
            ledger.record(tmp_path, replace(LINE, round=number))

    with pytest.raises(
        BudgetSpentError, match=r"epsilon 3\.\d\d of 3, the budget of this training"
    ):
        spend()
    before = ledger.read(tmp_path)
    assert 2.5 < before.epsilon(LINE.delta) <= 3
    assert len(before.lines) >= LINE.rounds


def test_the_first_training_binds_all_later_ones_without_a_limit_of_the_owner(tmp_path):
    ledger.record(tmp_path, LINE)
    generous = replace(LINE, uid="77aa", epsilon=100, noise=0.5)
    with pytest.raises(BudgetSpentError, match="of 3, the limit for all trainings"):
        ledger.record(tmp_path, generous)
    ledger.set_limit(tmp_path, 1000, 1e-5)
    assert len(ledger.record(tmp_path, generous).lines) == 2


def test_the_owners_limit_binds_the_first_training_too(tmp_path):
    ledger.set_limit(tmp_path, 0.5, 1e-5)
    with pytest.raises(BudgetSpentError, match=r"of 0\.5, the limit for all trainings"):
        ledger.record(tmp_path, LINE)
    assert ledger.read(tmp_path).limit == Limit(epsilon=0.5, delta=1e-5)
    assert not (tmp_path / "privacy" / "ledger.json").exists()


@pytest.mark.parametrize(
    "change",
    [{"epsilon": 4}, {"delta": 1e-6}, {"rounds": 6}, {"batch": 65}, {"epochs": 1}, {"noise": 3.0}],
)
def test_a_training_keeps_the_numbers_of_its_first_line(tmp_path, change):
    ledger.record(tmp_path, LINE)
    (name,) = change
    with pytest.raises(BudgetChangedError, match=f"{name} is .*; this training began with"):
        ledger.record(tmp_path, replace(LINE, round=2, **change))
    assert len(ledger.read(tmp_path).lines) == 1


@pytest.mark.parametrize(
    "damage",
    [
        lambda text: text[: len(text) // 2],
        lambda text: "",
        lambda text: "[]",
        lambda text: text.replace('"version": 1', '"version": 2'),
        lambda text: text.replace('"steps": 320', '"steps": 0'),
        lambda text: text.replace('"steps": 320', '"steps": true'),
        lambda text: text.replace('"noise": 2.2', '"noise": Infinity'),
        lambda text: text.replace('"noise": 2.2', '"noise": NaN'),
        lambda text: text.replace('"noise"', '"nose"'),
        lambda text: text.replace('"lines"', '"line"'),
    ],
)
def test_a_damaged_ledger_is_an_error_and_never_an_empty_ledger(tmp_path, damage):
    ledger.record(tmp_path, LINE)
    path = tmp_path / "privacy" / "ledger.json"
    path.write_text(damage(path.read_text()))
    for act in (lambda: ledger.read(tmp_path), lambda: ledger.record(tmp_path, LINE)):
        with pytest.raises(LedgerError, match=r"ledger\.json is damaged: .*; restore it from"):
            act()


def test_a_damaged_limit_names_the_command_that_writes_it(tmp_path):
    ledger.set_limit(tmp_path, 8, 1e-5)
    path = tmp_path / "privacy" / "limit.json"
    path.write_text(json.dumps({"version": 1, "epsilon": -8, "delta": 1e-5}))
    with pytest.raises(LedgerError, match=r"limit\.json is damaged: .*fedtrain privacy limit"):
        ledger.read(tmp_path)


@pytest.mark.parametrize(
    ("epsilon", "delta"), [(0, 1e-5), (-1, 1e-5), (float("nan"), 1e-5), (8, 1)]
)
def test_a_limit_out_of_range_is_refused(tmp_path, epsilon, delta):
    with pytest.raises(ValueError, match="must be a number above 0"):
        ledger.set_limit(tmp_path, epsilon, delta)
    assert not (tmp_path / "privacy").exists()


@pytest.mark.parametrize(
    "name", [".limit.json.new", "limit.json", ".ledger.json.new", ".noise.json.new", "lock", ""]
)
@pytest.mark.parametrize("exists", [False, True])
def test_no_write_follows_a_link(tmp_path, name, exists):
    outside, link = tmp_path / "audit", tmp_path / "scratch" / "privacy" / name
    outside.mkdir()
    if exists:
        (outside / "log").write_text("entries")
        (outside / "log").chmod(0o600)
    link.parent.mkdir(parents=True)
    link.symlink_to(outside / "log" if name else outside)
    for write in (
        lambda folder: ledger.set_limit(folder, 8, 1e-5),
        lambda folder: ledger.record(folder, LINE),
        ledger.mark_site,
    ):
        if name in ("lock", "") and (write is not ledger.mark_site or not name):
            with pytest.raises(OSError, match="is a link"):
                write(tmp_path / "scratch")
        else:
            write(tmp_path / "scratch")
    found = [(path.read_text(), path.stat().st_mode & 0o777) for path in outside.iterdir()]
    assert found == [("entries", 0o600)] * exists


def test_only_lines_of_this_version_have_secure_noise(tmp_path):
    old = replace(LINE, round=2)
    ledger.update(tmp_path, lambda known: replace(known, lines=(old,)))
    assert "predictable" in ledger.read(tmp_path).summary()
    ledger.record(tmp_path, LINE)
    ledger.record(tmp_path, old)  # the same attempt once more, after an upgrade
    assert ledger.read(tmp_path).predictable_lines == (old,)
    assert "predictable" not in ledger.record(tmp_path / "new", LINE).summary()


def test_a_ledger_is_read_again_although_its_size_and_time_are_unchanged(tmp_path):
    ledger.set_limit(tmp_path, 5, 1e-5)
    assert ledger.read(tmp_path) is ledger.read(tmp_path)
    path = tmp_path / ledger.FOLDER / ledger.LIMIT_FILE
    before = path.stat()
    ledger.set_limit(tmp_path, 4, 1e-5)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert path.stat().st_size == before.st_size
    assert ledger.read(tmp_path).own_limit.epsilon == 4
