"""A step whose gradient is not finite changes nothing, and several in a row fail the task."""

import itertools
import math

import numpy as np
import pytest

from fedtrain.contract import BASE_ENV, DATA_ENV, DATA_LOG
from fedtrain.errors import DataError, TryAgain
from fedtrain.participant.round import Round
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.recipes.sft import Site, distance, write_script
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    site.begin("--lora")
    yield site
    site.exchange.stop()


def spoil(patch, *numbers, factor=math.nan):
    """Multiply the loss of these passes, counted from 1; each step has one pass."""
    sum_losses, count = ModelRunner.sum_losses, itertools.count(1)
    patch.setattr(
        ModelRunner,
        "sum_losses",
        lambda *given: sum_losses(*given) * (factor if next(count) in numbers else 1),
    )


@pytest.mark.parametrize("factor", [math.nan, math.inf])
def test_the_step_counts_for_nothing_and_the_owner_is_told(site, capfd, factor):
    short, spoiled = site.task(steps=2), site.task(1, 2, steps=4)
    site.run(short)
    spoil(site.patch, 3, 4, factor=factor)
    site.run(spoiled)
    assert np.array_equal(site.update(spoiled), site.update(short))
    one, other = (site.exchange.receipt(task) for task in (short, spoiled))
    assert (other.steps, other.samples, other.metrics) == (one.steps, one.samples, one.metrics)
    (notes,) = site.federation.scratch.rglob(DATA_LOG)
    for text in ("".join(capfd.readouterr()), notes.read_text()):
        assert "warning: round 1 skipped 2 of 4 steps" in text


@pytest.mark.parametrize(("steps", "spoiled"), [(6, (1, 2, 3)), (1, (1,))])
def test_three_in_a_row_or_a_whole_round_fail_and_the_retry_resumes_from_a_finite_state(
    site, steps, spoiled
):
    resume = Round.resume
    site.patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=1, **parts))
    spoil(site.patch, *spoiled)
    with pytest.raises(DataError if steps > 1 else TryAgain) as raised:
        site.run(site.task(steps=steps))
    assert raised.value.reason == "NotFinite"
    site.run(retry := site.task(1, 2, steps=steps))
    update = site.update(retry)
    assert np.isfinite(update).all()
    assert update.any()


SPOIL_ONE_RANK = """
import itertools, os
from fedtrain.recipes.training.runner import ModelRunner
sum_losses, count = ModelRunner.sum_losses, itertools.count(1)
if os.environ["RANK"] == "1":
    ModelRunner.sum_losses = lambda *a: sum_losses(*a) * (float("nan") if next(count) == 3 else 1)
"""


@for_release
@pytest.mark.processes
@pytest.mark.parametrize("fsdp", [False, True])
def test_all_ranks_skip_a_step_that_is_spoiled_on_one(site, fsdp):
    short, spoiled = site.task(steps=2), site.task(1, 2, steps=3, fsdp=fsdp)
    site.run(short)
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    script = write_script(site, setup=SPOIL_ONE_RANK)
    ended = site.exchange.run(script, spoiled, processes=2, arguments=site.words, env=env)
    assert ended.code == 0, ended.log
    assert "round 1 skipped 1 of 3 steps" in ended.log
    assert distance(site.update(spoiled), site.update(short)) < 1e-3
