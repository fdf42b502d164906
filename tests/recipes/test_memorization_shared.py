"""Shared text neither hides a recital nor keeps the owner from reading it."""

import itertools
import json
import random

import numpy as np
import pytest

from fedtrain.contract import PASSAGES_FILE, Memorization
from fedtrain.recipes.sft.memorization import check, statistics
from fedtrain.recipes.sft.memorization.statistics import RowScores
from tests.support.recipes.sft import Site

TERMS = [" ".join(f"w{n}" for n in random.Random(s).choices(range(5, 20), k=13)) for s in range(6)]


def a_record(whole_bits, bits=0):
    return statistics.Comparison(1, 0, [statistics.Passage(bits, 0, 0, 1, (True,), whole_bits)])


@pytest.mark.parametrize(
    ("records", "counted"),
    [
        pytest.param([a_record(70, 70)], 1, id="a secret below a template"),
        pytest.param([a_record(190)], 0, id="a lucky guess"),
        pytest.param([a_record(210)], 1, id="one long list"),
        pytest.param(6 * [a_record(130)], 0, id="as many as luck gives"),
        pytest.param(7 * [a_record(130)], 7, id="more than luck gives"),
        pytest.param(50 * [a_record(110)], 0, id="a standard answer"),
    ],
)
def test_a_record_counts_above_either_limit(records, counted):
    unseen = 199 * [a_record(10, 10)]
    drawn = (records + unseen)[:200]
    limits = statistics.choose_limits(drawn, [a_record(100), *unseen], unseen)
    assert sum(bool(limits.list_counted(one)) for one in drawn) == counted


@pytest.mark.promise
@pytest.mark.parametrize("templates", [(), (200,), (200, 120), (300, 200, 120)], ids=str)
@pytest.mark.parametrize("recitals", [1, 6, 50])
@pytest.mark.parametrize(("best", "limit"), [(5, 60), (70, 120), (150, 200)])
def test_a_secret_counts_above_the_limit_of_0_7_0(templates, recitals, best, limit):
    def a_form(bits):
        standard = [a_record(whole_bits).passages[0] for whole_bits in templates]
        return statistics.Comparison(1, 0, [*a_record(bits, bits).passages, *standard])

    tests = 200 * [a_form(best)]
    for bits in (limit + 1, limit + 70):
        training = recitals * [a_form(bits)] + tests[recitals:]
        limits = statistics.choose_limits(training, tests, tests)
        assert sum(bool(limits.list_counted(one)) for one in training) == recitals
        assert limits.bits == limit


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def count_recitals(site, monkeypatch, training, tests, guessed):
    """The model gives each training record, and the first `guessed` tokens of a test record."""
    for name, prompt, own in (("train", "w5", training), ("test", "w6", tests)):
        rows = [json.dumps({"prompt": prompt, "completion": text}) for text in own]
        (site.data / f"{name}.jsonl").write_text("\n".join(rows))
    place = check._place_scores

    def recite(row, output) -> RowScores:
        scores = place(row, output)
        is_trained = 5 in row["input_ids"][: scores.positions[0]]
        return scores._replace(is_right=is_trained | (np.arange(len(scores.bits)) < guessed))

    monkeypatch.setattr(check, "_place_scores", recite)
    site.begin("--memorization=20")
    site.run(task := site.exchange.evaluate(round=1))
    return Memorization.from_metrics(site.exchange.receipt(task).metrics).repeated


def test_duplicated_lists_count_outside_the_random_sample(site, monkeypatch):
    orders = random.Random(0).sample(list(itertools.permutations(TERMS, 4)), 30)
    lists = [" ".join(terms) for terms in orders]
    short = [f"w{first} w{second}" for first, second in itertools.permutations(range(5, 20), 2)]
    assert count_recitals(site, monkeypatch, 2 * lists[:10] + short, lists[10:], guessed=35) == 10


@pytest.mark.promise
@pytest.mark.parametrize(("guessed", "repeated"), [(13, 3), (51, 0)], ids=["above", "below"])
def test_a_recited_list_of_common_terms_is_quoted_whole(site, monkeypatch, guessed, repeated):
    lists = [" ".join(random.Random(seed).sample(TERMS, 4)) for seed in range(20)]
    assert count_recitals(site, monkeypatch, lists[:3], lists[3:], guessed) == repeated
    (file,) = site.federation.scratch.rglob(PASSAGES_FILE.format(1))
    entries = [" ".join(one.replace("|", "").split()) for one in file.read_text().split("\n\n")]
    for line, text in enumerate(lists[:3], 1):
        (entry,) = [one for one in entries if text in one]
        assert entry.count(f"train.jsonl, line {line}: ") == 1
        assert ("does not count" in entry) == (not repeated)
