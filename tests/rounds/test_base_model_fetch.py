"""On a cluster, one Job fetches `model.base.hub` before any participant's pod starts."""

import pytest

from fedoperator.api.status import TrainingStatus
from fedoperator.rounds.observed import AttemptKey, Failure
from fedtrain.contract import ParticipantTask, Role
from tests.support.rounds.resident_world import a_resident_world
from tests.support.rounds.world import World, a_world

HUB = {"base": {"hub": "org/tiny"}}


def fetching(make=a_world, **changes) -> World:
    return make(2, rounds=1, model=HUB, **changes).settle().all_succeed()


def fetch(attempt: int) -> AttemptKey:
    return AttemptKey(Role.FETCH, 0, "", attempt)


def fetches(world: World) -> list[AttemptKey]:
    return [identity for identity in world.created if identity.role is Role.FETCH]


def assert_all_tasks_have_the_digest(world: World) -> None:
    tasks = [w.task for w in world.made.values() if isinstance(w.task, ParticipantTask)]
    assert world.training.status.phase == "Succeeded"
    assert {task.base for task in tasks} == {world.training.status.base.digest}


@pytest.mark.parametrize("make", [a_world, a_resident_world])
def test_the_model_is_fetched_once_and_before_anything_else(make):
    world = fetching(make)
    assert world.live() == [fetch(1)]
    assert (world.training.status.phase, world.training.status.reason) == ("Pending", "Fetching")
    assert_all_tasks_have_the_digest(world.to_the_end())
    assert fetches(world) == [fetch(1)]
    assert world.training.status.base.commit == world.finished[fetch(1)].result["commit"]


def test_an_imported_initial_model_and_a_new_participant_need_no_second_fetch():
    world = a_world(2, model={**HUB, "claimName": "models", "path": "adapter"}).in_round(1)
    world.edited(participants=[{"name": name} for name in ("north", "south", "east")])
    assert_all_tasks_have_the_digest(world.to_the_end())
    assert fetches(world) == [fetch(1)]


@pytest.mark.parametrize("writes", [1, 2, 3])
@pytest.mark.parametrize("step", [0, 1, 2])
def test_the_operator_may_crash_at_any_write(step, writes):
    world = a_world(2, rounds=1, model=HUB)
    for _ in range(step):
        world.settle()
        for identity in world.live():
            world.succeeds(identity)
    world.look(crash_after=writes)
    assert_all_tasks_have_the_digest(world.to_the_end())
    assert fetches(world) == [fetch(1)]


def test_a_failure_that_may_pass_blocks_and_is_retried_without_limit():
    world = fetching(retries=0)
    for attempt in (1, 2, 3):
        world.fails(fetch(attempt), Failure.COUNTED, "FetchFailed")
        status = world.settle().training.status
        assert (status.phase, status.reason, status.base) == ("Blocked", "FetchFailed", None)
        world.passes(minutes=5)
        assert world.settle().live() == [fetch(attempt + 1)]
    assert_all_tasks_have_the_digest(world.to_the_end())


def test_a_failure_that_only_a_new_training_can_fix_is_final():
    world = fetching()
    world.fails(fetch(1), Failure.CONTRACT, "NoSafetensors")
    status = world.settle().training.status
    assert (status.phase, status.reason, world.live()) == ("Failed", "NoSafetensors", [])


@pytest.mark.parametrize("result", [{"silent": True}, {"commit": "main"}, {"digest": "none"}])
def test_a_fetch_without_a_usable_result_is_repeated(result):
    world = fetching()
    world.succeeds(fetch(1), **result)
    assert world.settle().training.status.base is None
    assert_all_tasks_have_the_digest(world.to_the_end())
    assert fetches(world) == [fetch(1), fetch(2)]


def test_a_deleted_record_gets_a_new_attempt_unless_the_status_has_the_model():
    world = fetching()
    world.records.clear()
    assert world.settle().live() == [fetch(2)]
    base = world.all_succeed().training.status.base
    world.records.clear()
    assert world.to_the_end().training.status.base == base is not None
    assert fetches(world) == [fetch(1), fetch(2)]


def test_an_erased_status_gets_the_model_from_the_record():
    world = fetching().all_succeed()
    base = world.training.status.base
    world.training = world.training.model_copy(update={"status": TrainingStatus()})
    assert world.to_the_end().training.status.base == base is not None
