"""Tests after how long without a task the hub tells resident pods to stop."""

from fedtrain.hub.idle import GOODBYE_SECONDS, Idle

NORTH = ("north", "uid-1")


def reports(state: str, carrier: str = "uid-1") -> dict[str, dict[str, str]]:
    return {"train/1/north/1": {"carrier": carrier, "state": state}}


def test_a_pod_stops_after_its_time_without_a_task_and_has_a_minute_for_that() -> None:
    idle = Idle()
    assert idle.look(reports("Ready"), {}, 300, 0) == []
    assert idle.look(reports("Succeeded"), {}, 300, 1000) == []
    assert idle.look(reports("Succeeded"), {}, 300, 1299) == []
    assert not idle.told
    assert idle.look(reports("Succeeded"), {}, 300, 1300) == []
    assert list(idle.told) == [NORTH]
    late = 1300 + GOODBYE_SECONDS
    assert idle.look(reports("Succeeded"), {}, 300, late) == ["train/1/north/1"]


def test_a_pod_with_a_new_task_is_not_idle() -> None:
    idle = Idle()
    idle.look(reports("Succeeded"), {}, 300, 0)
    task = {"train/2/north/1": {"carrier": "uid-1"}}
    idle.look(reports("Succeeded"), task, 300, 299)
    idle.look(reports("Succeeded"), {}, 300, 301)
    idle.look(reports("Succeeded"), {}, 300, 600)
    assert not idle.told
    idle.look(reports("Succeeded"), {}, 300, 601)
    assert list(idle.told) == [NORTH]


def test_a_task_that_comes_too_late_does_not_keep_a_pod() -> None:
    idle = Idle()
    idle.look(reports("Succeeded"), {}, 0, 0)
    task = {"train/2/north/1": {"carrier": "uid-1"}}
    assert idle.look(reports("Succeeded"), task, 0, GOODBYE_SECONDS) == ["train/1/north/1"]


def test_the_hub_and_pods_without_a_limit_stay() -> None:
    idle = Idle()
    idle.look({"prepare/0//1": {"carrier": "hub", "state": "Succeeded"}}, {}, 0, 0)
    idle.look(reports("Succeeded"), {}, None, 0)
    idle.look(reports("Succeeded"), {}, None, 1e9)
    assert not idle.told
