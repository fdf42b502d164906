"""Plays an owner's history with a real agent, gateway and script, and notes what anybody sees."""

import contextlib
import copy
import io
import itertools
import json
import re
import signal
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from unittest import mock

from benchmarks.harness.coordinator import until
from fedoperator.cli.main import main
from fedoperator.protocol.offers import Offer
from fedoperator.runtime import processes
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import locks
from fedtrain.contract import ModelRef, Role
from tests.support.sites import marked_work, owner_page, watching_agent
from tests.support.sites.agent import Agent, reason
from tests.support.sites.marked_work import SIZE, Journal, Origin, UploadGate
from tests.support.sites.owner_histories import Action, Episode, SiteState, Stage

PATIENCE = 120
CONSENT = "digits.north"


@dataclass
class Outcome:
    """What an episode has led to. Steps are lines of the journal.

    Args:
        first: The episode's first step.
        sent: The steps in the result that the gateway has published.
        losable: The steps that need not be in it, although the owner has not withdrawn them.
        views: After each action, the steps taken so far and the epsilon that each view has shown.
    """

    first: int
    sent: list[int] = field(default_factory=list)
    losable: set[int] = field(default_factory=set)
    views: list[tuple[int, dict[str, float]]] = field(default_factory=list)


def run_command(*words: str) -> str:
    """Run `fedtrain`, answer yes, and return its output."""
    output = io.StringIO()
    with mock.patch("sys.stdin", io.StringIO("y\n")), contextlib.redirect_stdout(output):
        assert main(list(words)) == 0
    return output.getvalue()


class Player:
    """Acts as the owner, and as a coordinator that offers a refused task again."""

    def __init__(self, agent: Agent, journal: Journal, gate: UploadGate, kind: str) -> None:
        self._agent, self._coordinator = agent, agent.coordinator
        self.journal, self._gate = journal, gate
        self._is_private, self._is_resident = "private" in kind, "resident" in kind
        self._state, self._data = SiteState(), "data-0"
        self._rounds = itertools.count(0, 2)  # so that no two tasks have the same round
        self._days = itertools.count(10)
        self._file = agent.out / "consents" / f"{CONSENT}.yaml"
        self._offer: Offer | None = None
        self._finished: Offer | None = None
        self._steps_at_start = 0
        self._other = copy.copy(self._coordinator)
        self._other.training, self._other.uid = "other", str(uuid.uuid4())
        self._other_attempts = itertools.count(1)

    @property
    def allowed(self) -> Origin:
        return Origin(self._data, self.journal.period)

    def begin(self) -> None:
        """Start the agent and allow the training, but run no task."""
        script = marked_work.PRIVATE if self._is_private else marked_work.PLAIN
        (self._agent.home / "scripts/train.py").write_text(script)
        self._agent.program = ("-P", watching_agent.__file__)
        self._start()
        self._begin_round(Stage.TRAINING)
        self._wait_for(self._file.exists)
        self._end_offer()
        self._wait_for_agent()
        self._allow()

    def play(self, episode: Episode) -> Outcome:
        stage, outcome = episode.stage, Outcome(self.journal.count())
        with self._hold(stage):
            if stage is not Stage.BEFORE:
                self._begin_round(stage)
            for action in episode.actions:
                if self._state.may_work:
                    self._wait_for(partial(self._has_reached, stage, outcome.first))
                outcome.losable.update(self._list_losable(stage, action))
                self._act(action)
                self._read_views(outcome)
        if stage is Stage.BEFORE:
            self._begin_round(stage)
        self._wait_for(lambda: self._read_state() == "Succeeded")
        outcome.sent = self._read_result()
        self._read_views(outcome)
        # A resident script stays only while the gateway lists a task of its training.
        if self._finished is not None:
            self._coordinator.withdraw(self._finished)
        self._finished, self._offer = self._offer, None
        return outcome

    # The stages -------------------------------------------------------------------------------

    def _hold(self, stage: Stage) -> contextlib.AbstractContextManager[None]:
        match stage:
            case Stage.TRAINING:
                return self.journal.hold(after=2)
            case Stage.EVALUATING:
                return self.journal.hold(after=0)
            case Stage.UPLOADING:
                return self._gate.hold(marked_work.is_later_chunk)
        return self._gate.hold(marked_work.is_output)

    def _has_reached(self, stage: Stage, first: int) -> bool:
        """Whether the present agent's work on the present data waits at the gate."""
        if stage is Stage.BEFORE:
            return True
        steps = self.journal.read()
        if len(steps) == first or steps[-1] != self.allowed:
            return False
        if stage is Stage.TRAINING:
            return len(steps) > max(first + 2, self._steps_at_start)
        if stage is Stage.EVALUATING:
            return len(steps) > self._steps_at_start
        return len(steps) in self._gate.arrivals

    def _list_losable(self, stage: Stage, action: Action) -> range:
        taken = self.journal.count()
        if action is Action.WAVER:  # the agent may begin again before it hears of the next attempt
            return range(marked_work.MARKS)
        if stage is Stage.EVALUATING and action in (Action.STOP, Action.KILL):
            return range(taken)  # an evaluation has no checkpoints
        if stage is Stage.TRAINING and action is Action.KILL:
            # Only the plain script saves checkpoints by the number of steps.
            return range(0 if self._is_private else taken - 1, taken)
        return range(0)

    # The owner --------------------------------------------------------------------------------

    def _act(self, action: Action) -> None:
        if action.discards:
            self.journal.begin_period()
        match action:
            case Action.ALLOW:
                self._allow()
            case Action.CHANGE:
                self._data = f"data-{self.journal.period}"
                self._allow()
            case Action.REFUSE:
                self._answer("--refuse")
            case Action.DELETE:
                with locks.hold_lock(self._file.with_name(".lock")):  # not amid a status update
                    self._file.unlink()
            case Action.WAVER:
                self._answer("--refuse")
                self._allow()
            case Action.APPEND:
                with (self.journal.make_data(self._data) / "records.csv").open("a") as file:
                    file.write("another\n")
            case Action.STOP:
                self._stop(signal.SIGTERM)
            case Action.KILL:
                self._stop(signal.SIGKILL)
            case Action.RESTART:
                self._start()
        self._state = self._state.apply(action)
        if self._state.is_running and not self._state.is_allowed:
            self._wait_for_withdrawal()
        if self._state.is_running and action not in (Action.ALLOW, Action.APPEND):
            self._wait_for_agent()

    def _answer(self, *options: str) -> None:
        run_command("consent", CONSENT, f"--out={self._agent.out}", *options)

    def _allow(self) -> None:
        end = datetime.now(UTC) + timedelta(days=next(self._days))
        self._answer(f"--data={self.journal.make_data(self._data)}", f"--until={end:%Y-%m-%d}")

    def _start(self) -> None:
        self._steps_at_start = self.journal.count()
        self._gate.drop()
        self._agent.start("--resident=10m", NOTES=str(self.journal.folder), OMP_NUM_THREADS="1")

    def _stop(self, number: int) -> None:
        self._agent.stop(number)
        until(lambda: not RunDir(self._agent.out).is_locked, PATIENCE)
        if number == signal.SIGKILL:
            processes.kill(str(self._agent.out / "children"))
        until(lambda: not self.journal.has_processes(), PATIENCE)

    def _read_views(self, outcome: Outcome) -> None:
        if not self._is_private or not (taken := self.journal.count()):
            return
        shown = run_command("privacy", "show", f"--out={self._agent.out}")
        page = owner_page.read_text(owner_page.write_file(self._agent.out))
        figures = {
            "the table of privacy show": re.findall(r"(?m)^digits .* (\d+\.\d\d) ", shown),
            "the summary of privacy show": re.findall(r"spent epsilon (\d+\.\d\d)", shown),
            "the page": re.findall(r"Epsilon (\d+\.\d\d)", page),
            "the page's summary": re.findall(r"(?:spent|counts|So far:) epsilon (\d+\.\d\d)", page),
        }
        least = {view: min(map(float, found), default=0.0) for view, found in figures.items()}
        outcome.views.append((taken, least))

    # The coordinator --------------------------------------------------------------------------

    def _begin_round(self, stage: Stage) -> None:
        number = next(self._rounds)
        model = self._coordinator.model(number, SIZE)
        if stage.evaluates:
            self._make_offer(model, Role.EVALUATE, number, attempt=1)
        else:
            self._make_offer(model, Role.TRAIN, number + 1, attempt=1)

    def _make_offer(self, model: ModelRef | None, role: Role, number: int, attempt: int) -> None:
        self._offer = self._coordinator.offer(
            "north", model, role=role, number=number, attempt=attempt, resident=self._is_resident
        )

    def _end_offer(self) -> None:
        self._coordinator.withdraw(self._offer)
        self._offer = None

    def _read_state(self) -> str | None:
        progress = self._offer and self._coordinator.progress(self._offer)
        return progress and progress.state

    def _read_result(self) -> list[int]:
        folder = self._coordinator.root / self._offer.task.output
        if self._offer.task.role is Role.EVALUATE:
            return [round(json.loads((folder / "receipt.json").read_text())["metrics"]["step"])]
        return marked_work.find_steps(marked_work.read_weights(folder / "update.safetensors"))

    def _wait_for(self, holds: Callable[[], object]) -> None:
        def check() -> object:
            assert self._agent.started[-1].poll() is None, "the agent has exited"
            if self._state.is_allowed and self._read_state() == "Failed":
                task, progress = self._offer.task, self._coordinator.progress(self._offer)
                assert progress.reason in ("ConsentWithdrawn", "ConsentRefused"), progress
                self._end_offer()
                self._make_offer(task.model, task.role, task.round, task.attempt + 1)
            return holds()

        until(check, PATIENCE)

    def _wait_for_withdrawal(self) -> None:
        self._wait_for(lambda: self._file.exists() and not self.journal.has_processes())
        if self._offer is not None:
            self._wait_for(lambda: reason(self._agent, self._offer).startswith("Consent"))

    def _wait_for_agent(self) -> None:
        """Wait until the agent has looked at all its tasks, which it does between its replies to
        two successive requests of another training."""
        for _ in range(2):
            attempt = next(self._other_attempts)
            offer = self._other.offer("north", None, role=Role.INIT, number=0, attempt=attempt)
            self._wait_for(partial(self._other.progress, offer))
            self._other.withdraw(offer)
