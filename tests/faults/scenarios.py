"""Defines the fault runner's trainings: the user's actions, the outcome of each task, and when the
training has ended.

A scenario depends only on stored objects, never on the time. Each run of a scenario therefore comes
to the same end, whatever happens to the operator.
"""

import hashlib
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from fedoperator.resources.labels import PARTICIPANT_LABEL
from fedtrain.contract import Exit
from tests.faults.mirror import Object, View
from tests.support.controller import job_statuses
from tests.support.controller.harness import NAME, a_training, with_sites


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The outcome of one task of a training.

    seconds: how long the task takes, or None if the task never ends by itself. seen: the task runs
    until the FederatedRound shows the task as running. silent: the task's termination message is
    lost. disrupted: the task's pod is evicted, or its process is killed. away: the site of the task
    is silent for a while.
    """

    seconds: float | None = 0.15
    seen: bool = False
    code: int = 0
    reason: str = ""
    silent: bool = False
    disrupted: bool = False
    away: bool = False
    rejects: tuple[str, ...] = ()


class User:
    """The actions of a user in a scenario: apply, edit, delete and read objects."""

    view: View

    async def apply(self) -> None: ...
    async def edit(self, **changes: Any) -> None: ...
    async def delete(self) -> None: ...


async def _nothing(user: User) -> None:
    """The user applies the training, and then does nothing."""


def _succeeded(view: View) -> bool:
    training = view.get("federatedtrainings", NAME) or {}
    return (training.get("status") or {}).get("phase") == "Succeeded"


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """What happens in a run: a training, the outcomes of its tasks by
    `role/round/participant/attempt`, and the actions of the user.
    """

    name: str
    says: str
    training: Object
    outcomes: Mapping[str, Outcome] = field(default_factory=dict)
    user: Callable[[User], Awaitable[None]] = _nothing
    done: Callable[[View], bool] = _succeeded

    def outcome(self, task: Mapping[str, Any], life: int = 1) -> Outcome:
        """The outcome of a task. life: 1 for the first training of this name; in later trainings,
        all tasks succeed.
        """
        key = "/".join(
            str(part)
            for part in (task["role"], task["round"], task.get("participant", ""), task["attempt"])
        )
        # The participant east is slower than the other participants.
        usual = Outcome(seen=task["role"] == "train" and task["participant"] == "east")
        return self.outcomes.get(key, usual) if life == 1 else usual


def result(task: Mapping[str, Any], outcome: Outcome) -> Object:
    """The result of a task. The same task from the same model always gives the same bytes."""
    model = (task.get("model") or {}).get("digest", "")
    accepted = [n for n, _ in task.get("candidates") or () if n not in outcome.rejects]
    of = f"{task['role']} {task['round']} {task.get('participant', accepted)} {model}"
    told = job_statuses.plausible(task["role"], of, len(task.get("candidates") or ()))
    if outcome.rejects:
        names = [name for name, _ in task["candidates"]]
        told["verdicts"] = "".join("a" if name in outcome.rejects else "." for name in names)
        told["reasons"] = {"a": "NotFinite"}
    if task["role"] == "train":
        told["samples"] = 10 * (1 + hashlib.sha256(task["participant"].encode()).digest()[0] % 7)
    return told


# Conditions that a user waits for -------------------------------------------------------------


def participants(view: View, number: int) -> dict[str, Object]:
    """The participants of a round by name, as its FederatedRound shows them."""
    record = view.get("federatedrounds", f"{NAME}-{number:05d}") or {}
    return {p["name"]: p for p in (record.get("status") or {}).get("participants") or []}


def _alone(number: int, name: str) -> Callable[[View], bool]:
    """Whether all other participants of the round have reported, and participant `name` runs."""

    def condition(view: View) -> bool:
        there = {who: p["state"] for who, p in participants(view, number).items()}
        others = {state for who, state in there.items() if who != name}
        return there.get(name) == "Running" and others == {"Reported"}

    return condition


def _trains(view: View, name: str) -> bool:
    return any(
        job["metadata"]["labels"].get(PARTICIPANT_LABEL) == name
        and not (job.get("status") or {}).get("conditions")
        for job in view.of("jobs").values()
    )


async def _deletes(user: User) -> None:
    await user.view.until(_alone(2, "east"))
    await user.delete()


async def _applies_again(user: User) -> None:
    await _deletes(user)
    await user.apply()


def _succeeded_again(view: View) -> bool:
    return view.created["federatedtrainings", NAME] == 2 and _succeeded(view)


def _only_claims(view: View) -> bool:
    kinds = {plural for plural, _ in view.objects}
    return bool(view.deleted["federatedtrainings", NAME]) and kinds == {"persistentvolumeclaims"}


async def _suspends(user: User) -> None:
    await user.view.until(_alone(2, "east"))
    await user.edit(suspend=True)

    def rests(view: View) -> bool:
        training = view.get("federatedtrainings", NAME) or {}
        return training["status"]["phase"] == "Suspended" and not _trains(view, "east")

    await user.view.until(rests)
    await user.edit(suspend=False)


async def _changes(user: User) -> None:
    """The user replaces the participant west by the participant coast, and adds a round."""
    await user.view.until(_alone(2, "west"))
    names = ("north", "south", "east", "coast")
    await user.edit(
        participants=[{"name": name} for name in names], rounds=3, quorum={"minimum": 3}
    )


def _all_stopped(view: View) -> bool:
    """Whether the training has ended, and its resident pods, too."""
    jobs = view.of("jobs").values()
    return _succeeded(view) and all((j.get("status") or {}).get("conditions") for j in jobs)


THREE = ("north", "south", "east")
NEVER = Outcome(seconds=None)
_FULL = Outcome(code=int(Exit.EXCHANGE), reason="ExchangeFull")
_BROKEN = Outcome(code=int(Exit.TRY_AGAIN), reason="ScriptFailed")
_EVICTED = Outcome(disrupted=True)

SCENARIOS = {
    scenario.name: scenario
    for scenario in (
        Scenario(
            name="plain",
            says="3 rounds of 3 participants, whose first record is deleted",
            training=a_training(THREE, rounds=3, history=3),
        ),
        Scenario(
            name="retry",
            says="a failed attempt, a spent budget, an eviction",
            training=a_training(THREE, rounds=3, retries=1, quorum={"minimum": 2}),
            outcomes={
                "train/1/east/1": _BROKEN,
                "train/2/south/1": _BROKEN,
                "train/2/south/2": _BROKEN,
                "train/3/north/1": _EVICTED,
            },
        ),
        Scenario(
            name="delete",
            says="deleted in the middle of round 2",
            training=a_training(THREE, rounds=3),
            outcomes={"train/2/east/1": NEVER},
            user=_deletes,
            done=_only_claims,
        ),
        Scenario(
            name="again",
            says="deleted in the middle of round 2, and at once applied again",
            training=a_training(THREE, rounds=3),
            outcomes={"train/2/east/1": NEVER},
            user=_applies_again,
            done=_succeeded_again,
        ),
        Scenario(
            name="suspend",
            says="suspended and resumed in the middle of round 2",
            training=a_training(THREE, rounds=3),
            outcomes={"train/2/east/1": NEVER},
            user=_suspends,
        ),
        Scenario(
            name="edit",
            says="a participant replaced and a round added in the middle of round 2",
            training=a_training((*THREE, "west"), rounds=2, quorum={"minimum": 3}),
            outcomes={"train/2/west/1": NEVER},
            user=_changes,
        ),
        Scenario(
            name="aggregator",
            says="an aggregator that fails, is evicted, loses its message, and rejects an update",
            training=a_training(THREE, rounds=3, quorum={"minimum": 2}),
            outcomes={
                "aggregate/1//1": _FULL,
                "aggregate/1//2": _EVICTED,
                "aggregate/2//1": Outcome(silent=True),
                "aggregate/3//1": Outcome(rejects=("south",)),
            },
        ),
        Scenario(
            name="resident",
            says="resident pods, one of which is lost during its work in round 2",
            training=a_training(THREE, rounds=3, pods="Resident"),
            outcomes={"train/2/south/1": _EVICTED},
            done=_all_stopped,
        ),
        Scenario(
            name="site",
            says="a participant at a site that is away in round 1, and fails once in round 2",
            training=with_sites("north", others=("south", "east"), rounds=2),
            outcomes={"train/1/north/1": Outcome(away=True), "train/2/north/1": _BROKEN},
        ),
    )
}
