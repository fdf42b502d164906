"""An evaluation reports its progress after each batch."""

import shutil

import pytest

from fedtrain.supervisor.progress import tracker
from tests.support.recipes.sft import RECORDS, Site

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("words", [(), ("--max-new-tokens=2",)])
def test_the_progress_rises_with_each_batch_and_ends_with_the_last(tmp_path, monkeypatch, words):
    site, reports = Site(tmp_path, monkeypatch), []
    shutil.copy(site.data / "train.jsonl", site.data / "test.jsonl")
    site.begin("--micro-batch-size=1", *words)
    monkeypatch.setattr(tracker, "report", lambda *report: reports.append(report))
    site.run(site.exchange.evaluate())
    steps = [step for step, *_ in reports[reports.index((0, RECORDS)) :]]
    assert steps == sorted(steps)
    assert set(steps) == set(range(RECORDS + 1))
    assert RECORDS not in steps[:-2]
