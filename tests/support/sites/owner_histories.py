"""Draws what an owner does at each stage of a site's tasks."""

import enum
import random
from collections.abc import Iterable
from dataclasses import dataclass, replace


class Stage(enum.StrEnum):
    BEFORE = "before the task"
    TRAINING = "in the training, after a checkpoint"
    UNSENT = "with an unsent update"
    UPLOADING = "in the upload"
    EVALUATING = "in an evaluation"
    SCORED = "with unsent scores"

    @property
    def evaluates(self) -> bool:
        return self in (Stage.EVALUATING, Stage.SCORED)


class Action(enum.StrEnum):
    ALLOW = "allow the same data for longer"
    CHANGE = "allow other data"
    REFUSE = "refuse"
    DELETE = "delete the consent"
    WAVER = "refuse and allow at once"
    STOP = "stop"
    KILL = "kill"
    RESTART = "restart"
    APPEND = "append a record"

    @property
    def discards(self) -> bool:
        return self in (Action.CHANGE, Action.REFUSE, Action.DELETE, Action.WAVER)


@dataclass(frozen=True)
class SiteState:
    is_running: bool = True
    is_allowed: bool = True
    has_request: bool = True

    @property
    def may_work(self) -> bool:
        return self.is_running and self.is_allowed

    def list_actions(self, stage: Stage) -> list[Action]:
        actions = [Action.STOP, Action.KILL] if self.is_running else [Action.RESTART]
        if self.has_request:
            actions += [Action.ALLOW, Action.CHANGE]
        if self.is_allowed:
            actions.append(Action.REFUSE)
        if self.is_allowed and stage is not Stage.BEFORE:  # only a task brings the request back
            actions.append(Action.DELETE)
        if self.may_work:
            actions.append(Action.WAVER)
        return actions

    def apply(self, action: Action) -> SiteState:
        match action:
            case Action.APPEND:
                return self
            case Action.STOP | Action.KILL:
                return replace(self, is_running=False)
            case Action.RESTART:
                return replace(self, is_running=True, has_request=True)
            case Action.REFUSE:
                return replace(self, is_allowed=False)
            case Action.DELETE:
                return replace(self, is_allowed=False, has_request=self.is_running)
        return replace(self, is_allowed=True)


@dataclass(frozen=True)
class Episode:
    """The actions while one task is held at a stage. After the last one, the site may work."""

    stage: Stage
    actions: tuple[Action, ...]

    @property
    def discards(self) -> bool:
        return any(action.discards for action in self.actions)

    def __str__(self) -> str:
        return f"{self.stage}: {', '.join(self.actions)}"


def draw_history(seed: int, stages: Iterable[Stage]) -> list[Episode]:
    """For each stage, one episode that must discard the work and one that must keep it."""
    rng, history = random.Random(seed), []
    for stage in stages:
        for discards in (False, True):
            episode = _draw_episode(rng, stage)
            while episode.discards != discards:
                episode = _draw_episode(rng, stage)
            history.append(episode)
    rng.shuffle(history)
    return [_add_append(rng, episode) for episode in history]


def _add_append(rng: random.Random, episode: Episode) -> Episode:
    """An export may grow at any time, whatever the state of the site."""
    actions = list(episode.actions)
    if rng.random() < 0.7:
        actions.insert(rng.randrange(len(actions)), Action.APPEND)
    return replace(episode, actions=tuple(actions))


def _draw_episode(rng: random.Random, stage: Stage) -> Episode:
    state, actions = SiteState(), []
    for _ in range(rng.randint(1, 4)):
        actions.append(rng.choice(state.list_actions(stage)))
        state = state.apply(actions[-1])
        if actions[-1] is Action.WAVER:
            break  # the agent may or may not have given up the attempt, so the stage is unknown
    if not state.is_running:
        actions.append(Action.RESTART)
    if not state.is_allowed:
        actions.append(Action.ALLOW)
    return Episode(stage, tuple(actions))
