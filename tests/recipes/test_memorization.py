"""Tests evaluation.memorization with a tiny model that learns its records by heart."""

import json
from dataclasses import replace

import numpy as np
import pytest
from sklearn.metrics import roc_auc_score

from fedtrain.contract import (
    MEMORIZATION_METRICS,
    PASSAGES_FILE,
    Memorization,
    add_memorization,
)
from fedtrain.recipes import script
from fedtrain.recipes.sft.memorization import sample, shared_text, statistics
from fedtrain.recipes.sft.memorization.check import MemorizationCheck
from fedtrain.recipes.sft.memorization.statistics import RowScores
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from tests.support.participant.thread_ranks import Threads
from tests.support.recipes.notes import write_notes
from tests.support.recipes.sft import Site, a_model, a_tokenizer

CHECK = "--memorization=20"


def test_the_auc_is_that_of_scikit_learn_and_its_interval_covers_chance():
    dice, covered = np.random.default_rng(0), 0
    for _ in range(400):
        first, second = dice.integers(0, 30, 200), dice.integers(0, 30, 50)
        auc, low, high = statistics.compute_auc(first, second)
        covered += low <= 0.5 <= high
    assert auc == pytest.approx(roc_auc_score([1] * 200 + [0] * 50, [*first, *second]))
    assert 0.92 < covered / 400 < 0.98
    assert statistics.compute_auc([3, 4], [1, 2])[1] < 0.5, "four records prove nothing"


def test_a_passage_ends_at_a_wrong_token_and_with_its_turn():
    positions, is_right = np.array([2, 3, 4, 5, 9, 10]), np.array([1, 0, 1, 1, 1, 1], bool)
    row = RowScores(np.arange(6), positions, np.ones(6), is_right)
    found = statistics.compare(np.array([1.0, 9, 2, 3, 4, 5]), [row], set())
    assert [one[:4] for one in found.passages] == [(9, 0, 9, 11), (5, 0, 4, 6), (1, 0, 2, 3)]
    assert (found.base_loss, found.gain) == (4, 3)


@pytest.mark.parametrize(
    ("tests", "bits"),
    [
        pytest.param([[range(5, 17)], [range(2), range(5, 20)]], 18, id="shared"),
        pytest.param(9 * [[range(5, 16)]], 30, id="as short as a date"),
        pytest.param([2 * [range(5, 17)], [range(2)]], 30, id="twice in one record"),
        pytest.param(2 * [[range(16, 4, -1)]], 30, id="in another order"),
    ],
)
def test_only_long_runs_of_several_test_records_add_no_bits(tests, bits):
    shared = shared_text.find_shared_runs(map(np.array, rows) for rows in tests)
    row = RowScores(np.arange(30), np.arange(30), np.zeros(30), np.ones(30, bool))
    found = statistics.compare(np.ones(30), [row], shared)
    assert [one[:4] for one in found.passages] == [(bits, 0, 0, 30)]
    assert found.gain == 1, "the AUC is of whole records"


def test_the_sample_has_the_most_duplicated_records_and_no_copy_among_its_tests():
    def a_record(prompt, answer):
        return {"input_ids": [prompt, answer], "labels": [-100, answer]}

    training = [a_record(n, n) for n in range(500)] + [a_record(n, 7000) for n in range(3)]
    tests = [a_record(3, 3), a_record(1, 9000), a_record(1, 9000)]
    chosen = sample.choose_sample(training, tests, np.arange(503), 10)
    assert len(chosen.random) == 10
    assert chosen.duplicated.tolist() == [500]
    assert chosen.tests.tolist() == [1]

    # A note that was copied into a test record must not raise the limit, but labels must.
    tests += [a_record(2, 9001), a_record(9, 7000)]
    assert sorted(sample.choose_sample(training, tests, np.arange(503), 10).unseen) == [1, 3]
    labeled = [a_record(n, 7000) for n in range(10, 15)]
    assert len(sample.choose_sample(training, labeled, np.arange(503), 10).unseen) == 5


def test_ranks_share_the_hashing_and_choose_the_same_sample(monkeypatch):
    records = [{"input_ids": [n, n % 9], "labels": [-100, n % 9]} for n in range(22)]
    given = records[:20], records[20:], np.arange(20), 6
    expected = repr(sample.choose_sample(*given))
    hash_record, hashed = sample.hash_record, []
    monkeypatch.setattr(sample, "hash_record", lambda one: hashed.append(one) or hash_record(one))
    assert Threads(3).run(lambda ranks: repr(sample.choose_sample(*given, ranks))) == 3 * [expected]
    assert len(hashed) == len(records)


def test_a_long_note_with_few_copies_is_sampled_before_a_short_answer_with_many():
    answers = 9 * [[1]] + 2 * [[2] * 30] + [[3] * 100]
    records = [{"input_ids": [0, *own], "labels": [-100, *own]} for own in answers]
    assert sample.choose_sample(records, [], np.arange(12), 2).duplicated.tolist() == [9]
    assert sample.choose_sample(records, [], np.arange(12), 8).duplicated.tolist() == [9, 0]


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    site.notes = write_notes(site.data)
    yield site
    site.exchange.stop()


def evaluate(site, number, parameters, attempt=1):
    """The model of round `number` is a copy of the initial one."""
    task = site.exchange.evaluate(round=number, parameters=parameters)
    site.run(task := replace(task, output=f"{task.output}-{attempt}"))
    return Memorization.from_metrics(site.exchange.receipt(task).metrics)


@pytest.mark.thorough
def test_only_records_that_were_trained_on_are_sampled_and_the_base_is_scored_once(site):
    site.begin("--lora", "--memorization=100")
    take_step, score, seen, scored = OrdinaryLoop._take_step, MemorizationCheck._score, set(), []

    def note_step(loop, batch):
        seen.update(tuple(row[:12]) for row in batch["input_ids"].tolist())
        return take_step(loop, batch)

    def note_scores(check, split, indexes):
        scored.append({tuple(split.records[at]["input_ids"][:12]) for at in indexes})
        return score(check, split, indexes)

    site.patch.setattr(OrdinaryLoop, "_take_step", note_step)
    site.patch.setattr(MemorizationCheck, "_score", note_scores)
    first, third = (site.task(number, steps=2, batchSize=3) for number in (1, 3))
    assert evaluate(site, 0, first.parameters) is None, "a baseline is not checked"
    site.run(first)
    site.run(third)  # The participant has missed round 2.
    found = evaluate(site, 3, first.parameters)
    assert (found.records, found.trained, found.repeated) == (len(seen), len(seen), 0)
    assert scored[2] == seen < scored[0]
    early = evaluate(site, 1, first.parameters).records
    assert early < len(seen)
    (file,) = site.federation.scratch.rglob(PASSAGES_FILE.format(1))
    told = " ".join(file.read_text().split())
    assert f"{early:.0f} of your 30 records" in told
    assert f"leaves out {len(scored[0]) - early:.0f} of the sample" in told
    assert len(scored) == 4 + 2

    (notes,) = site.federation.scratch.glob("*/north/trained.jsonl")
    notes.unlink()
    unknown = evaluate(site, 3, first.parameters, attempt=2)
    assert unknown.trained == 0
    assert "it is not known which" in " ".join(unknown.explain())


@pytest.mark.thorough
def test_the_check_leaves_the_update_as_it_was(site):
    site.begin("--lora")
    plain, checked = (site.task(2, attempt, steps=3) for attempt in (1, 2))
    site.run(plain)
    read = script.read_context
    site.patch.setattr(script, "read_context", lambda: replace(read(), is_resident=True))
    tested = site.exchange.evaluate(round=1, parameters=plain.parameters)
    site.run(tested, checked, words=(CHECK,))
    assert site.exchange.receipt(tested).metrics.keys() >= {*MEMORIZATION_METRICS}
    assert np.array_equal(site.update(plain), site.update(checked))


@pytest.mark.thorough
def test_test_records_of_another_kind_make_the_comparison_unfit(site):
    rows, tokenizer = [], a_tokenizer()
    for word in range(5, 20):  # The base model is least surprised by its own answers.
        prompt = tokenizer(f"w3 w{word} w2 w4", return_tensors="pt").input_ids
        ids = a_model().generate(
            prompt, max_new_tokens=20, suppress_tokens=[*range(5), *range(20, 32)]
        )
        rows.append({"prompt": f"w{word}", "completion": tokenizer.decode(ids[0, 4:])})
    (site.data / "test.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    site.begin("--lora", CHECK)
    found = evaluate(site, 1, {})
    assert found.unfit
    assert "This comparison is unfit" in " ".join(found.explain())


def test_a_participant_that_holds_back_a_figure_is_not_in_the_totals():
    figures = {"records": 200, "trained": 200, "unfit": 0, "auc_low": 0.5, "auc_high": 1}
    north, south = (Memorization(**figures, repeated=n, auc=n / 8).to_metrics() for n in (5, 7))
    west = {name: value for name, value in north.items() if name != "memorization_repeated"}
    totals = {name[13:]: value for name, value in add_memorization([north, south, west]).items()}
    assert totals == {
        "participants": 2,
        "records": 400,
        "trained": 400,
        "repeated": 12,
        "unfit": 0,
        "auc": 0.75,
    }


@pytest.mark.thorough
def test_a_check_of_a_truncated_adapter_says_so(site, capfd):
    site.begin("--lora", CHECK)
    for number, rank in ((1, 2), (2, 8)):
        adapters = {"aggregation": "Product", "rank": rank}
        site.run(site.exchange.evaluate(round=number, adapters=adapters))
        (file,) = site.federation.scratch.rglob(PASSAGES_FILE.format(number))
        assert ("adapterRank" in file.read_text()) == (rank < 8)
        assert ("adapterRank" in "".join(capfd.readouterr())) == (rank < 8)
