"""Continue an interrupted round: the code behind `rnd.resume` and `rnd.step`.

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/midround/<round>-<base digest>/<step>/

A folder `<step>` holds one snapshot (`fedtrain.scratch.snapshot`): the model, optimizers, other
objects of the script, the random generators of every rank, and the last progress given to
`rnd.step`. A snapshot belongs to a round and the global model that the round began with; every
attempt at that round may use the snapshot. fedtrain treats snapshots as a cache, because a snapshot
may be missing or damaged at any time.

All ranks save a snapshot after the same step; `fedtrain.ranks.sync_steps` chooses the step.
"""

import contextlib
import json
import operator
import os
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any

from fedtrain.contract import Exit, ParticipantTask
from fedtrain.errors import ContractError
from fedtrain.files import publication
from fedtrain.identity.statements import digest_task
from fedtrain.log import say
from fedtrain.participant import seeds
from fedtrain.participant.sigterm import Sigterm
from fedtrain.ranks import collective
from fedtrain.ranks.collective import Ranks
from fedtrain.ranks.sync_steps import SyncSteps
from fedtrain.scratch import memory, snapshot
from fedtrain.scratch.contents import Contents
from fedtrain.scratch.snapshot import Snapshot, SnapshotError
from fedtrain.supervisor import outcome
from fedtrain.supervisor.heartbeat import Heart

DEFAULT_EVERY = timedelta(minutes=10)


@dataclass(slots=True, kw_only=True)
class Midround:
    """Saves and restores the progress of one round on one rank.

    folder: the folder for the snapshots, or None to save nothing. about: the training, round,
    participant and global model that a snapshot must belong to. begin_again: a function that loads
    the global model again and resets the optimizer. secret: the participant's secret for its random
    seeds, see `fedtrain.participant.seeds`.
    """

    task: ParticipantTask | None
    model: Any
    ranks: Ranks
    folder: Path | None
    about: Mapping[str, Any]
    begin_again: Callable[[], None]
    heart: Heart
    secret: str = ""
    ended: bool = False
    _steps: int = 0
    _progress: dict[str, Any] = field(default_factory=dict)
    _contents: Contents | None = None
    _every_steps: int = 0
    _every_seconds: float = 0.0
    _saved_at: float = 0.0
    _looks: SyncSteps = field(init=False)
    _sigterm: Sigterm = field(default_factory=Sigterm)

    def __post_init__(self) -> None:
        self._looks = SyncSteps(self.ranks)

    def resume(self, every: int | timedelta, parts: Mapping[str, Any]) -> dict[str, Any]:
        """See `Round.resume`."""
        if self._contents is not None:
            raise ContractError("ResumedTwice", "rnd.resume was called twice in one round")
        if isinstance(every, timedelta):
            self._every_seconds = every.total_seconds()
        else:
            self._every_steps = operator.index(every)
        if self._every_seconds <= 0 and self._every_steps <= 0:
            sentence = f"rnd.resume(every={every!r}): use a timedelta, or 1 step or more"
            raise ContractError("BadEvery", sentence)
        self._contents = Contents(self.model, parts)
        if self.folder is None:
            return {}
        if self.ranks.rank == 0:
            self._remove_others()
        self._sigterm.hear()
        self._beat(watched=False)
        progress = self._restored(self._contents)
        self._saved_at = time.monotonic()
        self._looks.begin(self._steps)
        return progress

    def step(self, progress: dict[str, Any]) -> None:
        """See `Round.step`."""
        self._steps += 1
        self._progress = progress
        self._beat()
        if self._steps >= self._looks.next:
            self._look()
        elif self._is_turn():
            self._save()

    def alive(self) -> None:
        """See `Round.alive`."""
        self._beat()

    def submitting(self) -> None:
        """Stop the hang detection, because publishing the result may take longer than a step."""
        self._beat(watched=False)

    def close(self, *, submitted: bool) -> None:
        """End the round on this rank, and act on a SIGTERM that came after the last step."""
        self.heart.beat(0, watched=False, saves=False)
        if submitted and self.ranks.rank == 0 and self.folder is not None:
            _remove(self.folder.parent)
        self._sigterm.let_go(heed=submitted)

    def _look(self) -> None:
        passed = time.monotonic() - self._saved_at
        due = self._is_turn() or 0 < self._every_seconds <= passed
        told, due = self._looks.look(self._steps, told=self._sigterm.told, due=due)
        if told:
            self._stop()
        elif due:
            self._save()

    def _is_turn(self) -> bool:
        return self._every_steps > 0 and self._steps % self._every_steps == 0

    def _stop(self) -> None:
        """Save a snapshot and end this process; the next attempt continues after this step."""
        saved = self._save()
        self.ended = True
        next_time = "the next attempt goes on from there" if saved else "this step was not saved"
        outcome.Outcome(
            exit=Exit.TRY_AGAIN,
            reason=outcome.TERMINATED,
            message=f"stopped by SIGTERM after step {self._steps}; {next_time}",
            rank=self.ranks.rank,
            at=time.monotonic(),
        ).leave()
        collective.do_not_wait_for_peers()
        raise SystemExit(int(Exit.TRY_AGAIN))

    def _save(self) -> bool:
        """Save the round's progress in a new snapshot.

        If the snapshot cannot be written, log why, and continue the training.
        """
        if self.folder is None or self._contents is None:
            return False
        # Read the states of the random generators first, because saving may draw random numbers.
        generators = seeds.generators()
        self._beat(watched=False)
        try:
            progress = json.loads(json.dumps(self._progress))
        except (TypeError, ValueError) as error:
            sentence = f"rnd.step(...): {error}; pass values that JSON can hold, such as numbers"
            raise ContractError("BadProgress", sentence) from error
        tensors, contents = self._contents.now()
        own = {"contents": contents, "generators": generators}
        about = {**self.about, "steps": self._steps, "progress": progress}
        started = time.monotonic()
        try:
            target = self.folder / str(self._steps)
            snapshot.write(target, self.ranks, tensors=tensors, own=own, about=about)
        except SnapshotError as error:
            self._say(f"step {self._steps} was not saved: {error}")
            return False
        finally:
            self._saved_at = time.monotonic()
            self._beat()
        self._say(f"step {self._steps} was saved in {self._saved_at - started:.1f} s")
        if self.ranks.rank == 0:
            for folder in self._folders():
                if folder.name != str(self._steps):
                    _remove(folder)
        return True

    def _restored(self, contents: Contents) -> dict[str, Any]:
        """Restore the script's objects from the newest intact snapshot, and return its progress."""
        for folder in self.ranks.tell(self._folders() if self.ranks.rank == 0 else None):
            try:
                found = snapshot.read(folder, self.ranks)
                if any(found.about.get(name) != value for name, value in self.about.items()):
                    raise SnapshotError("it belongs to another round")
                self._fill(found, contents)
            except SnapshotError as error:
                self._say(f"the snapshot of step {folder.name} is not used: {error}")
                continue
            progress = dict(found.about["progress"])
            # With a privacy budget, the script's progress may hold losses, which have no noise.
            is_private = self.task is not None and self.task.budget is not None
            shown = "" if is_private else f" {json.dumps(progress)}"
            self._say(f"continues after step {self._steps}{shown}")
            return progress
        return {}

    def _fill(self, found: Snapshot, contents: Contents) -> None:
        """Restore the script's objects from a snapshot. If the snapshot does not fit, return to the
        round's start and raise SnapshotError."""
        own = found.own(self.ranks)
        try:
            contents.fill(found, own["contents"], self.ranks)
        except SnapshotError:
            self.begin_again()
            raise
        self._steps = int(found.about["steps"])
        if found.world == self.ranks.world:
            seeds.go_on(own["generators"])
        else:  # the saved random generators fit only the old number of ranks, so derive new seeds
            number, participant = int(self.about["round"]), str(self.about["participant"])
            rank = self.ranks.rank
            seeds.reseed(seeds.derive(self._steps, number, participant, rank, self.secret))

    def _folders(self) -> list[Path]:
        """Folders with snapshots of this round, the newest first."""
        assert self.folder is not None
        try:
            names = [name for name in os.listdir(self.folder) if name.isdigit()]
        except OSError:
            return []
        return [self.folder / name for name in sorted(names, key=int, reverse=True)]

    def _remove_others(self) -> None:
        """Remove snapshots of earlier rounds, and unfinished snapshots."""
        assert self.folder is not None
        for folder in [*self.folder.parent.glob("*"), *self.folder.glob(".tmp-*")]:
            if folder != self.folder:
                _remove(folder)

    def _beat(self, *, watched: bool = True) -> None:
        self.heart.beat(self._steps, watched=watched, saves=self._sigterm.heard)

    def _say(self, line: str) -> None:
        if self.ranks.rank == 0:
            say(line)


def of(
    task: ParticipantTask,
    model: Any,
    ranks: Ranks,
    begin_again: Callable[[], None],
    secret: str = "",
) -> Midround:
    """Make the object that saves a round's progress; without a scratch volume it saves nothing."""
    digest = task.model.digest if task.model is not None else ""
    short = digest.partition(":")[2][:16] or "none"
    folder = memory.home(task) / "midround" / f"{task.round}-{short}" if memory.lasting() else None
    about = {"uid": task.uid, "round": task.round, "participant": task.participant, "base": digest}
    if task.sealing is not None:
        # The participant signs its task, so no part of the update may come from another one.
        about["task"] = digest_task(task)
    return Midround(
        task=task,
        model=model,
        ranks=ranks,
        folder=folder,
        about=about,
        begin_again=begin_again,
        heart=_heart(ranks.rank),
        secret=secret,
    )


def nowhere(model: Any, ranks: Ranks) -> Midround:
    """The `Midround` of a run outside a federation, which allows all calls and saves nothing."""
    return Midround(
        task=None,
        model=model,
        ranks=ranks,
        folder=None,
        about={},
        begin_again=lambda: None,
        heart=_heart(ranks.rank),
    )


_hearts: dict[int, Heart] = {}


def _heart(rank: int) -> Heart:
    """The object that writes this rank's heartbeats, the same for all rounds of the process."""
    if rank not in _hearts:
        _hearts[rank] = Heart(rank)
    return _hearts[rank]


def _remove(folder: Path) -> None:
    """Remove a folder; if the removal fails, the next round tries again."""
    with contextlib.suppress(OSError):
        publication.remove(folder)
