"""Whatever an owner does and whenever, withdrawn work stays, and other work is not lost."""

import functools
import os
from collections.abc import Iterator

import pytest

from fedoperator.sites.records.ledger.location import Location
from fedtrain.contract import ParticipantTask
from fedtrain.privacy import accounting, ledger
from tests.support.forking.gateway import fork_gateway
from tests.support.sites.agent import Agent
from tests.support.sites.history_player import Outcome, Player
from tests.support.sites.http_proxy import http_proxy
from tests.support.sites.marked_work import STEPS, Journal, UploadGate
from tests.support.sites.owner_histories import Action, Episode, Stage, draw_history
from tests.support.tiers import for_release

BUDGET = {"epsilon": 8, "delta": 1e-5, "rounds": 24}
PRIVATE_STAGES = [Stage.TRAINING, Stage.UNSENT, Stage.UPLOADING]  # no scores leave with a budget
STAGES = {
    "plain": list(Stage),
    "resident": list(Stage),
    "private": PRIVATE_STAGES,
    "private-resident": [Stage.BEFORE, *PRIVATE_STAGES],
}
SAMPLE = [("resident", 325), ("private", 739)]
# Together with the sample, these try 80 of the 87 combinations of privacy, stage and action that 22
# histories tried. `make soak` names a new one instead.
SEEDS = [int(seed) for seed in os.environ.get("OWNER_HISTORY", "1004 1005 1007 1013").split()]
MORE = [pytest.param([*STAGES][seed % len(STAGES)], seed, marks=for_release) for seed in SEEDS]


@pytest.fixture
def agent(tmp_path) -> Iterator[Agent]:
    with fork_gateway(tmp_path / "run") as coordinator:
        made = Agent(coordinator, tmp_path / "site")
        yield made
        made.close()
        print(made.said)


@pytest.fixture
def player(agent, kind, tmp_path, monkeypatch) -> Iterator[Player]:
    if "private" in kind:
        budgeted = functools.partial(ParticipantTask, budget=BUDGET)
        monkeypatch.setattr("benchmarks.harness.coordinator.ParticipantTask", budgeted)
    journal = Journal(tmp_path / "notes")
    gate = UploadGate(journal)
    with http_proxy(agent.coordinator.listening.getsockname()[1], gate) as proxy:
        agent.url = proxy.url
        yield Player(agent, journal, gate, kind)


def check_result(player: Player, episode: Episode, outcome: Outcome) -> None:
    steps = player.journal.read()
    withdrawn = [steps[at] for at in outcome.sent if steps[at] != player.allowed]
    assert not withdrawn, f"{len(withdrawn)} withdrawn steps have left ({episode})"
    assert len(outcome.sent) == (1 if episode.stage.evaluates else STEPS)
    allowed = {at for at in range(outcome.first, len(steps)) if steps[at] == player.allowed}
    lost = allowed - set(outcome.sent) - outcome.losable
    assert not lost, f"{len(lost)} steps were lost ({episode})"


def check_views(agent: Agent, episode: Episode, outcome: Outcome) -> None:
    """Only the noise and the sampling rate come from the ledger; the script counts the steps."""
    known = ledger.read(Location(agent.out, part="north").folder)
    (count,) = known.counts
    ((noise, rate),) = {(line.noise, line.rate) for line in known.lines}
    assert outcome.views
    for taken, views in outcome.views:
        spent = accounting.epsilon([count.event, (noise, rate, taken)], BUDGET["delta"])
        assert min(views.values()) >= spent, f"{taken} steps cost {spent}, not {views} ({episode})"


@pytest.mark.promise
@pytest.mark.processes
@pytest.mark.linux
@pytest.mark.parametrize(("kind", "seed"), [*SAMPLE, *MORE])
def test_exactly_the_allowed_work_leaves_and_every_view_counts_all_steps(agent, player, kind, seed):
    player.begin()
    for episode in draw_history(seed, STAGES[kind]):
        print(episode)
        outcome = player.play(episode)
        check_result(player, episode, outcome)
        if "private" in kind:
            check_views(agent, episode, outcome)


@pytest.mark.parametrize(("kind", "seed"), SAMPLE)
def test_the_sample_stops_kills_and_refuses_a_running_training(kind, seed):
    history = draw_history(seed, STAGES[kind])
    training = {one.discards: one.actions for one in history if one.stage is Stage.TRAINING}
    assert Action.STOP in training[False]
    assert Action.KILL not in training[False]  # which would excuse lost steps
    assert {Action.KILL, Action.REFUSE} <= set(training[True])


def test_the_sample_has_every_action():
    episodes = [one for kind, seed in SAMPLE for one in draw_history(seed, STAGES[kind])]
    assert {action for episode in episodes for action in episode.actions} == set(Action)
