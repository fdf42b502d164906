"""At every moment of a training, the page names the members and reasons that `describe` does."""

import random
import re
from collections.abc import Iterator
from datetime import timedelta

import pytest

from fedoperator.cli import main
from fedoperator.client import training_reader
from fedoperator.report.pages import page
from fedoperator.rounds.observed import Failure
from fedoperator.verdicts import attendance
from fedtrain.contract import Role
from tests.support.reports import Page, read_card
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

NAMES = ["north", "south", "west"]
QUORUM = {"minimum": 2, "deadline": "10m"}
SPECS = {
    "blocked": {"retries": 0, "quorum": {"minimum": 3}, "evaluation": {}},
    "failed": {"retries": 0, "quorum": {"onMiss": "Fail"}, "evaluation": {}},
    "alone": {"retries": 1, "quorum": QUORUM, "evaluation": {"baselines": ["Initial", "Alone"]}},
    "best": {"quorum": QUORUM, "evaluation": {}, "keep": {"metric": "accuracy"}, "result": "Best"},
    "quarantine": {"retries": 0, "quorum": QUORUM, "quarantine": {"after": 1, "rounds": 1}},
}


class Simulated(training_reader.ClusterSource):
    """Its `server` is the simulator."""

    location = "in the simulator"

    def get_training(self):
        return self.server.training

    def list_rounds(self, training):
        return list(self.server.rounds.values())

    def list_events(self):
        return []


@pytest.fixture
def describe(monkeypatch, capsys):
    def read(cluster: SimulatedCluster) -> str:
        monkeypatch.setattr(training_reader, "resolve", lambda *_: Simulated(cluster, "digits"))
        assert main.main(["describe", "digits", "--all"]) == 0
        return capsys.readouterr().out

    return read


def start(**spec) -> SimulatedCluster:
    return a_cluster([{"name": name} for name in NAMES], **{"rounds": 3, **spec}).in_round(1)


def render(cluster: SimulatedCluster, **options) -> Page:
    return Page(page.render(cluster.training, list(cluster.rounds.values()), **options))


def read_missing(cluster: SimulatedCluster) -> str:
    return read_card("who-took-part", cluster.training, list(cluster.rounds.values()))


def play(cluster: SimulatedCluster, seed: int) -> Iterator[None]:
    """Let tasks fail, hang, get stuck and succeed at random. The first model is the best."""
    draw = random.Random(seed)
    for _ in range(14):
        for key in cluster.active_tasks():
            fate = draw.random() if key.participant in ("south", "west") else 1
            if fate < 0.1:
                cluster.fail_to_start(key)
            elif fate < 0.2:
                cluster.mark_ready(key)
            elif fate < 0.45:
                cluster.fail(key, Failure.COUNTED, draw.choice(["ScriptFailed", "OutOfMemory"]))
            elif key.role is Role.EVALUATE:
                cluster.succeed(key, metrics={"accuracy": 0.9 - key.round / 10})
            else:
                cluster.succeed(key)
        cluster.settle()
        yield
        if cluster.training.status.terminal:
            return
        if draw.random() < 0.1:
            cluster.edit_spec(suspend=True).settle()
            yield
            cluster.edit_spec(suspend=False)
        cluster.advance_time(minutes=draw.choice([1, 6]))
        cluster.settle()


def list_described(printed: str) -> set[tuple[str, int, str, str]]:
    """The heading, round, task and reason of each row in the tables about tasks."""
    rows = set()
    for heading, table in re.findall(r"(?m)^ROUND +(\w+) +REASON.*\n((?:.+\n)+)", printed):
        for line in table.splitlines():
            number, task, reason, *_ = re.split(" {2,}", line)
            rows.add((heading.lower(), int(number), task, reason))
    return rows


def list_shown(shown: Page) -> set[tuple[str, int, str, str]]:
    rows = set()
    for task, outcome, rounds, _, reason, *_ in shown.tables.get("table-dropped", [])[1:]:
        heading = outcome if outcome in ("waiting", "retried") else "missing"
        for first, last in re.findall(r"(\d+)(?:-(\d+))?", rounds):
            numbers = range(int(first), int(last or first) + 1)
            rows |= {(heading, number, task, reason) for number in numbers}
    return rows


@pytest.mark.parametrize("name", SPECS)
def test_both_views_name_the_same_members_and_reasons_at_each_moment(name, describe):
    seen = set()
    for seed in range(2):
        cluster = start(**SPECS[name])
        for _ in play(cluster, seed):
            described, card = list_described(describe(cluster)), read_missing(cluster)
            assert list_shown(render(cluster)) == described
            troubles = [row[2:] for row in described if row[0] != "retried"]
            for task, reason in troubles:
                assert re.search(rf"{task} [^.]*{attendance.explain(reason)}", card)
            assert not (troubles and "Nobody" in card)
            seen |= described
    assert seen, "nothing went wrong in these histories"


def fail_west(cluster: SimulatedCluster, times: int, role: Role = Role.TRAIN) -> None:
    for _ in range(times):
        cluster.advance_time(hours=1)
        for key in cluster.settle().active_tasks(role):
            (cluster.fail if key.participant == "west" else cluster.succeed)(key)
        cluster.settle()


def read_cell(shown: Page, name: str, header: str) -> str:
    headers, *rows = shown.tables["table-who"]
    return next(row for row in rows if row[0] == name)[headers.index(header)]


def test_every_attempt_of_a_member_that_never_succeeds_counts_even_after_a_suspension():
    cluster = start(retries=1, quorum={"minimum": 3}).in_round(2)
    fail_west(cluster, 7)
    assert "missing? west in round 2" in read_missing(cluster)
    cluster.edit_spec(suspend=True).settle().edit_spec(suspend=False).settle()
    shown = render(cluster)
    assert read_cell(shown, "west", "lost attempts") == "7"
    assert list_shown(shown) == {("waiting", 2, "west", "ScriptFailed")}
    assert list_shown(render(cluster.run_to_end())) == {("retried", 2, "west", "ScriptFailed")}
    assert "missing? Nobody" in read_missing(cluster)


def test_a_failed_evaluation_stands_in_place_of_the_score():
    cluster = start(rounds=1, retries=0, evaluation={})
    cluster.succeed_all().succeed_all()
    fail_west(cluster, 1, Role.EVALUATE)
    assert read_cell(render(cluster), "west", "accuracy, last") == "ScriptFailed"


def until_alone() -> SimulatedCluster:
    """Only west has yet to finish training alone."""
    cluster = start(rounds=1, **SPECS["alone"])
    while not cluster.settle().active_tasks(Role.ALONE):
        cluster.succeed_all()
    for name in NAMES[:2]:
        cluster.succeed(cluster.task(name, Role.ALONE))
    return cluster.settle()


def test_a_member_that_hangs_while_it_trains_alone_is_missing_only_from_that(describe):
    cluster = until_alone()
    cluster.mark_ready(cluster.task("west", Role.ALONE))
    cluster.settle().advance_time(hours=3)
    assert cluster.settle().training.status.phase == "Succeeded"
    lost = {("missing", 1, "training alone by west", "Late")}
    assert list_shown(render(cluster)) == list_described(describe(cluster)) == lost
    assert "missing? west from training alone in round 1" in read_missing(cluster)
    assert "Before training" in read_card("how-good", cluster.training)


def test_the_headline_names_a_member_once_and_explains_the_reason():
    cluster = start(**SPECS["alone"] | {"rounds": 2, "retries": 0}).in_round(2)
    while tasks := cluster.settle().active_tasks():
        for key in tasks:
            if key.participant == "west" and key.role is not Role.EVALUATE:
                cluster.fail(key, Failure.COUNTED, "NotFinite")
            else:
                cluster.succeed(key)
    card = read_missing(cluster)
    assert "missing? west at the end The model" in card
    assert "training alone by west is missing" in card
    assert "NotFinite" not in card


def test_a_removed_member_whose_update_is_in_the_model_is_named():
    cluster = start().in_round(2).edit_spec(participants=[{"name": name} for name in NAMES[:2]])
    assert "2 of 2 participants, and from west (removed since)" in read_missing(
        cluster.run_to_end()
    )


def test_the_clock_of_a_stuck_member_keeps_running():
    cluster = start()
    cluster.mark_ready(cluster.task("west"))
    shown = render(cluster.settle(), now=cluster.now + timedelta(minutes=16))
    assert shown.tables["table-now"][1][-1] == "for 16m"
