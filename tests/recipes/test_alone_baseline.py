"""The recipe's baseline Alone equals a federation with one participant."""

from pathlib import Path

import pytest

from fedtrain.contract import DATA_ENV, ONLY_ALONE_RIGHT, ONLY_SHARED_RIGHT, select_scores
from tests.support.participant.baseline import ROUNDS, federate, publish_initial, train_alone
from tests.support.recipes.sft import FILES, Site

pytestmark = pytest.mark.thorough


def test_lora_with_product_and_a_schedule(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(tmp_path, monkeypatch)
    site.words = [*FILES, "--lora"]
    tuning = {"rounds": ROUNDS, "steps": 3, "batchSize": 2, "learningRate": 0.01}
    fields = {"adapters": {"aggregation": "Product", "rank": 2}, "parameters": tuning}
    monkeypatch.setenv(DATA_ENV, str(site.data))
    publish_initial(site.exchange, site.run, **fields)
    site.run(initial := site.exchange.evaluate(**fields))
    before = site.exchange.receipt(initial).metrics["loss"]
    together = federate(site.exchange, site.run, **fields)
    assert together["loss"] < 0.9 * before
    alone = train_alone(site.exchange, site.run, **fields)
    assert select_scores(alone) == pytest.approx(select_scores(together), rel=1e-3)
    assert alone[ONLY_SHARED_RIGHT] == alone[ONLY_ALONE_RIGHT] == 0
