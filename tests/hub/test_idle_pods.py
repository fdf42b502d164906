"""Tests after how long without a task the hub tells resident pods to stop."""

from fedtrain.hub.idle_pods import GRACE_SECONDS, IdlePods

NORTH = ("north", "uid-1")


def reports(state: str, carrier: str = "uid-1") -> dict[str, dict[str, str]]:
    return {"train/1/north/1": {"carrier": carrier, "state": state}}


def test_a_pod_stops_after_its_time_without_a_task_and_has_a_minute_for_that() -> None:
    idle = IdlePods()
    assert idle.expire(reports("Ready"), {}, 300, 0) == []
    assert idle.expire(reports("Succeeded"), {}, 300, 1000) == []
    assert idle.expire(reports("Succeeded"), {}, 300, 1299) == []
    assert not idle.stopping
    assert idle.expire(reports("Succeeded"), {}, 300, 1300) == []
    assert list(idle.stopping) == [NORTH]
    late = 1300 + GRACE_SECONDS
    assert idle.expire(reports("Succeeded"), {}, 300, late) == ["train/1/north/1"]


def test_a_pod_with_a_new_task_is_not_idle() -> None:
    idle = IdlePods()
    idle.expire(reports("Succeeded"), {}, 300, 0)
    task = {"train/2/north/1": {"carrier": "uid-1"}}
    idle.expire(reports("Succeeded"), task, 300, 299)
    idle.expire(reports("Succeeded"), {}, 300, 301)
    idle.expire(reports("Succeeded"), {}, 300, 600)
    assert not idle.stopping
    idle.expire(reports("Succeeded"), {}, 300, 601)
    assert list(idle.stopping) == [NORTH]


def test_a_task_that_comes_too_late_does_not_keep_a_pod() -> None:
    idle = IdlePods()
    idle.expire(reports("Succeeded"), {}, 0, 0)
    task = {"train/2/north/1": {"carrier": "uid-1"}}
    assert idle.expire(reports("Succeeded"), task, 0, GRACE_SECONDS) == ["train/1/north/1"]


def test_the_hub_and_pods_without_a_limit_stay() -> None:
    idle = IdlePods()
    idle.expire({"prepare/0//1": {"carrier": "hub", "state": "Succeeded"}}, {}, 0, 0)
    idle.expire(reports("Succeeded"), {}, None, 0)
    idle.expire(reports("Succeeded"), {}, None, 1e9)
    assert not idle.stopping
