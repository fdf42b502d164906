"""The operator compares the global model with the initial model and with training alone."""

from typing import Any

import pytest

from fedoperator.api.status import FetchedModel
from fedoperator.cli.commands import describe
from fedoperator.report import baselines_table, page
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.resident_world import a_resident_world
from tests.support.rounds.world import World, a_world

BOTH = {"baselines": ["Initial", "Alone"]}


def until_alone(world: World) -> World:
    for _ in range(99):
        if world.settle().live(Role.ALONE):
            return world
        world.all_succeed()
    raise AssertionError("nobody trains alone")


def training_alone(**changes: Any) -> World:
    return until_alone(a_world(**{"rounds": 2, "evaluation": BOTH, **changes}))


def scores(world: World) -> dict[str, tuple[float | None, ...]]:
    """(initial, alone, together) of each participant's accuracy, and of the mean."""
    found = world.training.status.baselines
    rows = {row.name: row for row in found.participants} | {"mean": found.mean}
    return {
        name: tuple(metrics.get("accuracy") for metrics in (row.initial, row.alone, row.together))
        for name, row in rows.items()
    }


def test_the_status_keeps_all_three_after_the_first_rounds_are_forgotten():
    world = a_world(2, rounds=5, history=2, evaluation=BOTH).to_the_end()
    assert scores(world) == dict.fromkeys(("north", "south", "mean"), (0.0, 0.25, 0.5))
    assert world.training.status.message == "5 rounds published"


def test_without_baselines_nothing_is_added():
    world = a_world(rounds=2, evaluation={}).to_the_end()
    assert world.training.status.baselines is None
    assert {i.role for i in world.created if i.round == 0} == {Role.PREPARE, Role.INIT}
    assert Role.ALONE not in {i.role for i in world.created}


def test_alone_starts_from_the_initial_model_which_no_aggregation_prunes():
    strategy = {"name": "FedProx", "mu": 0.5}
    world = training_alone(rounds=4, optimizerState="Keep", strategy=strategy)
    task = world.made[world.identity("north", Role.ALONE)].task
    assert (task.round, task.output) == (4, "updates/north/4/alone-1")
    assert (task.model.path, task.model.digest) == (
        "global/0/1",
        world.record(0).status.global_model.digest,
    )
    assert (task.strategy, task.proximal, task.optimizer_state) == ("FedAvg", 0, "Keep")
    kept = [w.task.keep for i, w in world.made.items() if i.role is Role.AGGREGATE]
    assert kept == [("global/0/1",)] * 4
    assert world.training.status.phase == "Evaluating"


def test_alone_has_the_participants_own_rank_and_the_parameters_of_the_training():
    world = a_world(
        [{"name": "north", "adapterRank": 2}, {"name": "south"}],
        rounds=1,
        evaluation=BOTH,
        adapters={"aggregation": "Product", "rank": 8},
        parameters={"lr": 0.1},
        personalization={"fineTune": {"parameters": {"lr": 0.5}}},
    )
    task = until_alone(world).made[world.identity("north", Role.ALONE)].task
    assert (task.adapters["rank"], task.parameters) == (2, {"lr": 0.1})
    assert {t.state for t in world.record().status.personalization} == {"Reported"}


def test_the_initial_model_counts_neither_for_stop_nor_for_keep():
    spec = {"stop": {"metric": "accuracy", "patience": 1}, "keep": {"best": 1}}
    world = a_world(rounds=3, evaluation={"baselines": ["Initial"], "by": "north"}, **spec)
    while not world.settle().live(Role.EVALUATE):
        world.all_succeed()
    world.succeeds(world.identity("north", Role.EVALUATE), metrics={"accuracy": 0.99})
    status = world.settle().training.status
    assert (status.metrics, status.best, status.kept) == ({}, None, [])
    status = world.to_the_end().training.status
    assert (status.reason, status.best.round, status.kept[0].round) == ("AllRoundsDone", 3, 3)
    assert scores(world)["north"] == (0.99, None, 0.3)


def test_after_an_early_stop_alone_has_as_many_rounds_as_ran():
    world = training_alone(rounds=9, stop={"metric": "accuracy", "target": 0.2})
    assert {i.round for i in world.live()} == {2}
    assert world.to_the_end().training.status.reason == "StoppedEarly"


def test_more_rounds_end_alone_and_it_starts_again_after_the_new_last_round():
    world = training_alone()
    world.succeeds(world.identity("north", Role.ALONE))
    assert scores(world.settle())["north"] == (0.0, 0.1, 0.2)
    world.edited(rounds=4).settle()
    assert not world.live(Role.ALONE)
    assert scores(world)["north"] == (0.0, None, 0.2)
    assert scores(world.to_the_end())["north"] == (0.0, 0.2, 0.4)


def test_a_failure_is_named_and_left_out_of_every_mean():
    world = training_alone(retries=0)
    world.fails(world.identity("north", Role.ALONE), Failure.COUNTED, "ScriptKilled")
    world.succeeds(world.identity("south", Role.ALONE), metrics={"accuracy": 0.9})
    status = world.to_the_end().training.status
    assert status.phase == "Succeeded"
    assert status.message == "2 rounds published; the baseline Alone is missing for north"
    assert [event.reason for event in world.events if event.warning] == ["ScriptKilled"]
    assert scores(world)["mean"] == pytest.approx((0.0, 0.5, 0.2))
    table = baselines_table.tabulate(world.training)
    assert ("accuracy", "north", "0", "-", "0.2") in table.rows
    assert table.notes == [
        "north has no result for alone: ScriptKilled: it went wrong",
        "The means leave out participants with a gap in their row.",
    ]


def test_the_means_compare_the_same_participants_with_the_same_weights():
    world = a_world(rounds=1, evaluation={"baselines": ["Alone"]}, retries=0).in_round(1)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    for name, value, samples in (("north", 1.0, 60), ("south", 0.2, 30), ("east", 0.6, 10)):
        evaluation = world.identity(name, Role.EVALUATE)
        world.succeeds(evaluation, metrics={"accuracy": value}, samples=samples)
    world.settle().fails(world.identity("north", Role.ALONE))
    world.succeeds(world.identity("south", Role.ALONE), metrics={"accuracy": 0.4}, samples=1)
    world.succeeds(world.identity("east", Role.ALONE), metrics={"accuracy": 0.8}, samples=999)
    assert scores(world.settle())["mean"] == (None, pytest.approx(0.5), pytest.approx(0.3))


def test_a_failed_last_evaluation_is_not_replaced_by_an_earlier_one():
    world = a_world(rounds=2, evaluation=BOTH, retries=0).in_round(2)
    world.all_succeed().all_succeed(Role.AGGREGATE)
    world.fails(world.identity("north", Role.EVALUATE))
    assert scores(world.to_the_end())["north"] == (0.0, 0.1, None)


def test_the_deadline_counts_once_for_each_round_and_the_evaluation():
    world = training_alone(quorum={"minimum": 1, "deadline": "10m"})
    world.becomes_ready(world.identity("north", Role.ALONE))
    world.settle().passes(minutes=29)
    assert [i.participant for i in world.settle().live()] == ["north"]  # the others never started
    world.passes(minutes=2)
    status = world.settle().training.status
    assert status.message.endswith("the baseline Alone is missing for east, north, south")
    assert [event.reason for event in world.events if event.warning] == ["Late"] * 3


def test_a_baseline_that_cannot_start_blocks_with_a_remedy_that_works():
    world = training_alone()
    world.cannot_start(world.identity("north", Role.ALONE), "AwaitingConsent")
    for name in ("south", "east"):
        world.succeeds(world.identity(name, Role.ALONE))
    status = world.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", "AwaitingConsent")
    assert "remove it from spec.evaluation.baselines" in status.message
    world.edited(evaluation={"baselines": ["Initial"]}).settle()
    assert world.training.status.phase == "Succeeded"
    assert baselines_table.tabulate(world.training).headers[2:] == ("initial", "together")


def test_alone_fails_by_name_if_the_status_has_lost_the_initial_model():
    world = a_world(rounds=3, evaluation=BOTH).in_round(3)
    status = world.training.status.model_copy(update={"baselines": None})
    world.training = world.training.model_copy(update={"status": status})
    row = world.to_the_end().training.status.baselines.participants[0]
    assert row.missing["alone"].startswith("InitialModelLost")
    assert Role.ALONE not in {i.role for i in world.created}


def test_alone_gets_new_pods_and_the_resident_ones_are_released():
    world = until_alone(a_resident_world(rounds=2, evaluation=BOTH))
    assert not any(world.jobs[identity].resident for identity in world.live(Role.ALONE))
    world.settle().passes(seconds=5)
    assert len(world.settle().released) == 3
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_evaluations_without_metrics_give_a_note_instead_of_a_table():
    world = a_world(rounds=1, evaluation={"baselines": ["Initial"]})
    while not world.settle().training.status.terminal:
        for identity in world.live(Role.EVALUATE):
            world.succeeds(identity, metrics={}, samples=0)
        world.settle()
        for role in (Role.PREPARE, Role.INIT, Role.TRAIN, Role.AGGREGATE):
            for identity in world.live(role):
                world.succeeds(identity)
    table = baselines_table.tabulate(world.training)
    assert table.rows == []
    assert table.notes == ["There is nothing to compare: no evaluation reported a metric."]


def test_the_report_has_the_table_and_escapes_the_names_of_metrics():
    world = training_alone()
    world.succeeds(world.identity("north", Role.ALONE), metrics={"<b>": 0.125})
    html = page.render(world.to_the_end().training, list(world.records.values()))
    table = html.partition('id="table-baselines"')[2].partition("</table>")[0]
    assert '&lt;b&gt;</th><td>north</td><td class="number">-</td><td class="number">0.125' in table


def test_describe_names_the_base_model_and_who_still_trains_alone():
    world = training_alone()
    base = FetchedModel(hub="org/model", commit="abc123", digest="sha256:0")
    status = world.training.status.model_copy(update={"base": base})
    training = world.training.model_copy(update={"status": status})
    lines = list(describe.summarize(training, [world.record()], "here", "digits", False))
    assert "The base model is org/model at commit abc123." in lines
    assert "The participants train alone, as a baseline: 0 of 3 are done." in lines
