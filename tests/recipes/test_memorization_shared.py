"""Shared text neither hides a recital nor keeps the owner from reading it."""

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


@pytest.mark.parametrize(("terms", "records", "limit"), [(1, 1, 150), (4, 1, 300), (4, 7, 150)])
def test_only_a_few_records_among_lists_need_a_wider_margin(terms, records, limit):
    tests = 200 * [statistics.Comparison(1, 0, terms * a_record(100, 100).passages)]
    drawn = records * [a_record(200, 200)] + tests[records:]
    assert statistics.choose_limits(drawn, tests, tests).bits == limit


@pytest.mark.promise
@pytest.mark.parametrize(("guessed", "repeated"), [(13, 3), (51, 0)], ids=["above", "below"])
def test_a_recited_list_of_common_terms_is_quoted_whole(
    tmp_path, monkeypatch, request, guessed, repeated
):
    """The model gives each training record, and the first `guessed` tokens of a test record."""
    site = Site(tmp_path, monkeypatch)
    request.addfinalizer(site.exchange.stop)
    lists = [" ".join(random.Random(seed).sample(TERMS, 4)) for seed in range(20)]
    for name, prompt, own in (("train", "w5", lists[:3]), ("test", "w6", lists[3:])):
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
    assert Memorization.from_metrics(site.exchange.receipt(task).metrics).repeated == repeated
    (file,) = site.federation.scratch.rglob(PASSAGES_FILE.format(1))
    entries = [" ".join(one.replace("|", "").split()) for one in file.read_text().split("\n\n")]
    for line, text in enumerate(lists[:3], 1):
        (entry,) = [one for one in entries if text in one]
        assert entry.count(f"train.jsonl, line {line}: ") == 1
        assert ("does not count" in entry) == (not repeated)
