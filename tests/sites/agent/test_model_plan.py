"""A site gets a task's models by the cheapest way, which it decides from values alone."""

from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.protocol.listing import OfferedTask
from fedoperator.sites.agent.model_plan import ModelPlan, Stock, Way, plan_model
from fedoperator.sites.agent.models.catch_up import NO_PATCHES, TOO_FAR_BEHIND
from fedoperator.sites.agent.models.patches import PatchPlan
from fedoperator.sites.agent.models.unfinished_downloads import Download
from fedoperator.sites.agent.steps import Action, TaskState, next_step
from fedoperator.sites.records.consent import blockers
from fedtrain.contract import MANIFEST_FILE, Role
from tests.support.sites.blocker_lines import NO_SCRATCH
from tests.support.sites.offers import an_offer

TASK = OfferedTask(
    offer=an_offer(),
    files={MANIFEST_FILE: 10, "model.safetensors": 990},
    patches={"global/0/1": 1000, "global/1/1": 200, "global/2/1": 100},
)
ROUND_1, ROUND_2 = (
    Download(path=Path(str(number)), training="digits", round=number, n=1, is_patches=False)
    for number in (1, 2)
)
WAIT, WHOLE = ModelPlan(Way.WAIT), ModelPlan(Way.FETCH_WHOLE)


def patches_from(base: str) -> PatchPlan:
    return PatchPlan(offer=TASK.offer, files=TASK.files, base=base, size=TASK.patches[base])


@pytest.mark.parametrize(("is_cached", "way"), [(True, Way.VERIFY_BASE), (False, Way.FETCH_BASE)])
def test_the_base_model_comes_first(is_cached: bool, way: Way) -> None:
    stock = Stock(lacks_base=True, has_cached_base=is_cached, is_arriving=True)
    assert plan_model(TASK, stock) == ModelPlan(way)


def test_nothing_is_started_or_dropped_while_the_model_is_arriving() -> None:
    assert plan_model(TASK, Stock(is_arriving=True, earlier={ROUND_1: 1})) == WAIT


def test_a_whole_download_that_has_begun_is_never_given_up() -> None:
    stock = Stock(has_begun=True, models={"global/2/1"}, earlier={ROUND_1: 900})
    assert plan_model(TASK, stock) == WHOLE


def test_the_fewest_patches_are_chosen() -> None:
    stock = Stock(models=["global/1/1", "global/2/1"])
    assert plan_model(TASK, stock) == ModelPlan(patches_from("global/2/1"))


@pytest.mark.parametrize("models", [[], ["global/2/2"], ["global/0/1"]])
def test_without_smaller_patches_the_whole_model_is_fetched(models: list[str]) -> None:
    assert plan_model(TASK, Stock(models=models)) == WHOLE


def test_a_set_of_updates_is_never_patched() -> None:
    offer = replace(TASK.offer, task=replace(TASK.offer.task, role=Role.OPEN))
    assert plan_model(replace(TASK, offer=offer), Stock(models=["global/2/1"])) == WHOLE


@pytest.mark.parametrize(("arrived", "finished"), [(101, ROUND_2), (100, ROUND_1)])
def test_the_newest_download_that_saves_bytes_is_finished(arrived: int, finished: Download) -> None:
    assert plan_model(TASK, Stock(earlier={ROUND_2: arrived, ROUND_1: 900})) == ModelPlan(finished)


def test_useless_downloads_are_dropped_with_the_reason() -> None:
    stock = Stock(earlier={ROUND_2: 50}, models=["global/1/1"])
    patched = ModelPlan(patches_from("global/1/1"), drop={ROUND_2: TOO_FAR_BEHIND})
    assert plan_model(TASK, stock) == patched
    assert plan_model(replace(TASK, patches={}), stock) == replace(
        WHOLE, drop={ROUND_2: NO_PATCHES}
    )


def test_a_useless_download_stays_until_its_transfer_has_ended() -> None:
    assert plan_model(TASK, Stock(earlier={ROUND_2: 50}, in_transfer={ROUND_2})) == WAIT


def test_the_download_of_another_task_is_neither_dropped_nor_awaited() -> None:
    stock = Stock(earlier={ROUND_2: 50}, in_use={ROUND_2.model_name}, in_transfer={ROUND_2})
    assert plan_model(TASK, stock) == WHOLE


def test_it_is_no_setback_to_drop_patches_or_an_empty_download() -> None:
    patches = replace(ROUND_2, is_patches=True)
    plan = plan_model(TASK, Stock(earlier={patches: 900, ROUND_1: 0}))
    assert plan == replace(WHOLE, drop={patches: None, ROUND_1: None})


def test_a_model_is_planned_only_for_a_task_that_may_start_and_lacks_it() -> None:
    state = TaskState(offered=TASK, stock=Stock(earlier={ROUND_2: 900}))
    assert (next_step(state).action, next_step(state).model) == (Action.FETCH, ModelPlan(ROUND_2))
    for change in (
        {"blockers": [blockers.UNANSWERED]},
        {"blockers": [NO_SCRATCH]},
        {"has_model": True},
    ):
        assert next_step(replace(state, **change)).model is None
