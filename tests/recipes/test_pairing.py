"""A recipe counts the test records on which the shared model differs from each rival."""

import json
from dataclasses import replace

import pytest

from fedoperator.sites.agent.outgoing_files import filter_metrics
from fedoperator.sites.agent.unsent.leftovers import ON_SCRATCH
from fedtrain.contract import (
    GROUP_SIZE,
    LOCAL_ONLY_ENV,
    ONLY_ALONE_RIGHT,
    ONLY_SHARED_RIGHT,
    SCRATCH_ENV,
    SHARED_LEAD,
    SHARED_LEAD_ERROR,
    Role,
    build_acknowledgement,
    output_folder,
)
from fedtrain.recipes.training.leads import Outcomes
from fedtrain.recipes.training.pairing import Pairing
from tests.support.participant.exchange import Exchange
from tests.support.recipes.classifier import LABELS, ClassifierSite, make_rows
from tests.support.recipes.sft import Site

SHARED, ALONE = [True, True, True, False, False], [True, False, False, True, False]
COUNTS = {ONLY_SHARED_RIGHT: 2, ONLY_ALONE_RIGHT: 1}
BUDGET = {"epsilon": 3.0, "delta": 1e-5, "rounds": 2}
RECORDS = 30


@pytest.fixture
def pair(tmp_path, monkeypatch):
    """Calls `pair_answers` as the evaluation in a task of some role does."""
    monkeypatch.setenv(SCRATCH_ENV, str(tmp_path / "scratch"))
    first, pairing = Exchange(tmp_path).evaluate(), Pairing()

    def call(role, right, *, number=3, tests="digest", **changes):
        task = replace(first, round=number, output=output_folder(role, "north", number, 1))
        if role is Role.PERSONALIZE:
            task = replace(task, role=role)
        task = replace(task, **changes)
        return pairing.pair_answers(task, tests, Outcomes(right), range(len(right)))

    return call


def test_alone_is_paired_with_the_last_global_model_and_no_other(pair):
    assert pair(Role.EVALUATE, ALONE, number=2) == pair(Role.EVALUATE, SHARED) == {}
    assert pair(Role.EVALUATE, ALONE, number=0) == pair(Role.PERSONALIZE, ALONE) == {}
    assert pair(Role.ALONE, ALONE) == COUNTS
    assert pair(Role.ALONE, ALONE, round=2) == COUNTS  # shared noise gives it fewer rounds
    assert pair(Role.ALONE, ALONE, number=4) == {}


def test_every_later_global_model_is_paired_with_the_initial_one(pair):
    assert pair(Role.EVALUATE, ALONE, number=0) == {}
    for number in (1, 2):
        found = pair(Role.EVALUATE, SHARED, number=number)
        assert found == {ONLY_SHARED_RIGHT: 2, "only_initial_right": 1}
    assert pair(Role.EVALUATE, SHARED, tests="other") == {}


def test_a_fine_tuning_pairs_its_two_measurements_without_a_scratch_volume(pair, monkeypatch):
    monkeypatch.delenv(SCRATCH_ENV)
    assert pair(Role.PERSONALIZE, ALONE) == pair(Role.PERSONALIZE, SHARED, attempt=2) == {}
    found = pair(Role.PERSONALIZE, ALONE, attempt=2)
    assert found == {ONLY_SHARED_RIGHT: 2, "only_adapted_right": 1}


@pytest.mark.parametrize(("third_line", "expected"), [("", COUNTS), ("\n[", {})])
def test_a_note_of_two_lines_still_pairs_and_a_damaged_one_does_not(
    pair, tmp_path, third_line, expected
):
    pair(Role.EVALUATE, SHARED)
    (note,) = tmp_path.glob("scratch/*/north/*")
    note.write_text(f"round 3, 5 records of digest\n11100{third_line}")
    assert pair(Role.ALONE, ALONE) == expected


def test_other_test_records_are_not_paired(pair):
    pair(Role.EVALUATE, SHARED)
    assert pair(Role.ALONE, ALONE, tests="other") == pair(Role.ALONE, ALONE[1:]) == {}


def test_nothing_is_paired_without_a_scratch_volume(pair, monkeypatch, capfd):
    monkeypatch.delenv(SCRATCH_ENV)
    pair(Role.EVALUATE, SHARED)
    assert pair(Role.ALONE, ALONE) == {}
    assert "no scratch volume" in "".join(capfd.readouterr())


@pytest.mark.promise
@pytest.mark.parametrize("budget", [None, BUDGET])
def test_an_unwritable_scratch_fails_nothing_and_shows_only_without_a_budget(
    pair, tmp_path, capfd, budget
):
    (tmp_path / "scratch").write_text("")
    assert pair(Role.EVALUATE, SHARED, budget=budget) == {}
    assert any(capfd.readouterr()) == (budget is None)


@pytest.mark.promise
def test_a_site_discards_the_answers_with_its_unsent_work(pair, tmp_path):
    pair(Role.EVALUATE, SHARED, number=0)
    pair(Role.EVALUATE, SHARED)
    first, last = tmp_path.glob("scratch/*/north/*")
    assert {first, last} <= {note for name in ON_SCRATCH for note in last.parent.glob(name)}


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = ClassifierSite(tmp_path, monkeypatch)
    site.write("test", make_rows(RECORDS - 5, LABELS, seed=1) + [("w90 w91", LABELS[:1])] * 5)
    site.begin("--freeze-base", "--one-record-per-patient")
    return site


def train_alone(site, attempt=1):
    task = site.task(2, attempt, steps=10, learningRate=0.1)
    task = replace(task, role=Role.ALONE, output=output_folder(Role.ALONE, "north", 2, attempt))
    site.run(task)
    return site.exchange.receipt(task)


def check_counts(alone, together):
    wins, losses = alone[ONLY_SHARED_RIGHT], alone[ONLY_ALONE_RIGHT]
    assert wins + losses > 0
    assert alone[GROUP_SIZE] == together[GROUP_SIZE] >= (RECORDS - 5 + 5**2) / RECORDS
    assert wins - losses == round(RECORDS * (together["accuracy"] - alone["accuracy"]))


@pytest.mark.thorough
@pytest.mark.promise
def test_a_classifier_reports_paired_metrics_that_a_consent_can_keep_at_the_site(site):
    site.run(task := site.exchange.evaluate(round=2))
    together, alone = site.exchange.receipt(task).metrics, train_alone(site)
    check_counts(alone.metrics, together)
    assert alone.metrics.keys() - together.keys() == {*COUNTS, SHARED_LEAD, SHARED_LEAD_ERROR}
    assert json.loads(filter_metrics(alone.to_json(), ["loss"]))["metrics"].keys() == {"loss"}
    site.write("test", make_rows(RECORDS, LABELS, seed=1)[::-1])
    assert not train_alone(site, attempt=2).metrics.keys() & COUNTS.keys()


@pytest.mark.thorough
@pytest.mark.promise
def test_with_a_budget_the_answers_are_paired_without_leaving_the_participant(site, capfd):
    before = set(site.exchange.root.rglob("*"))
    site.run(task := site.exchange.evaluate(round=2, budget=BUDGET))
    new = [path for path in set(site.exchange.root.rglob("*")) - before if path.is_file()]
    assert [path.name for path in new] == ["receipt.json"]
    assert site.exchange.receipt(task) == build_acknowledgement(task)
    assert "rival" not in "".join(capfd.readouterr())
    (file,) = site.federation.scratch.rglob("evaluations.jsonl")
    # `test_local_only.py` shows that no metric of such a task leaves.
    site.patch.setenv(LOCAL_ONLY_ENV, "1")
    check_counts(train_alone(site).metrics, json.loads(file.read_text())["metrics"])


@pytest.mark.parametrize(
    ("records", "words", "sizes"),
    [
        ("a5 b6 c7", [], None),
        ("a5 b5 c7", [], [2, 1]),
        ("a5 a6 c7", ["--column=patient=id"], [2, 1]),
        ("a5 a5 a6 c7", ["--column=patient=id"], [3, 1]),
        ("a5 a6 a7 b7 b8", ["--column=patient=id"], [2, 2, 1]),
        ("a5 b5 c7", ["--one-record-per-patient"], [2, 1]),
        ("a5 a6 a7 a8 a9", ["--column=patient=id", "--max-test-records=3"], [3]),
        ("a5 b6 c7 d8 e9", ["--column=patient=id", "--max-test-records=3"], None),
    ],
)
def test_the_scored_records_of_a_person_or_text_are_a_group(
    tmp_path, monkeypatch, records, words, sizes
):
    """Each word of `records` is a person and a text."""
    site = Site(tmp_path, monkeypatch)
    rows = [{"id": who, "prompt": f"w{text}", "completion": "w6"} for who, text in records.split()]
    for name in ("train", "test"):
        (site.data / f"{name}.jsonl").write_text("\n".join(map(json.dumps, rows)))
    site.begin(*words)
    site.run(task := site.exchange.evaluate(round=0))
    expected = sizes and pytest.approx(sum(size**2 for size in sizes) / sum(sizes))
    assert site.exchange.receipt(task).metrics.get(GROUP_SIZE) == expected
