"""Continue an interrupted round: the code behind `rnd.resume` and `rnd.step`.

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/midround/<round>-<base digest>/<step>/

A folder `<step>` holds one snapshot (`fedtrain.checkpoint.storage`): the model, optimizers, other
objects of the script, the random generators of every rank, and the last progress given to
`rnd.step`. A snapshot belongs to a round and the global model that the round began with; every
attempt at that round may use the snapshot. fedtrain treats snapshots as a cache, because a snapshot
may be missing or damaged at any time.

All ranks save a snapshot after the same step; `fedtrain.distributed.sync_steps` chooses the step.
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

from fedtrain.checkpoint import round_state, storage
from fedtrain.checkpoint.contents import CheckpointContents
from fedtrain.checkpoint.storage import Checkpoint, CheckpointError
from fedtrain.contract import Exit, ParticipantTask
from fedtrain.distributed import collective
from fedtrain.distributed.collective import Ranks
from fedtrain.distributed.sync_steps import SyncSteps
from fedtrain.errors import ContractError
from fedtrain.files import publication
from fedtrain.identity.statements import digest_task
from fedtrain.log import log
from fedtrain.participant import seeds
from fedtrain.participant.sigterm import SigtermFlag
from fedtrain.supervisor import outcome
from fedtrain.supervisor.heartbeat import Heartbeat

DEFAULT_EVERY = timedelta(minutes=10)


@dataclass(slots=True, kw_only=True)
class Checkpointer:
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
    metadata: Mapping[str, Any]
    restart: Callable[[], None]
    heartbeat: Heartbeat
    secret: str = ""
    stopped: bool = False
    _steps: int = 0
    _progress: dict[str, Any] = field(default_factory=dict)
    _contents: CheckpointContents | None = None
    _every_steps: int = 0
    _every_seconds: float = 0.0
    _saved_at: float = 0.0
    _sync_steps: SyncSteps = field(init=False)
    _sigterm: SigtermFlag = field(default_factory=SigtermFlag)

    def __post_init__(self) -> None:
        self._sync_steps = SyncSteps(self.ranks)

    def resume(self, every: int | timedelta, parts: Mapping[str, Any]) -> dict[str, Any]:
        """See `Round.resume`."""
        if self._contents is not None:
            raise ContractError("ResumedTwice", "rnd.resume was called twice in one round")
        if isinstance(every, timedelta):
            self._every_seconds = every.total_seconds()
        else:
            self._every_steps = operator.index(every)
        if self._every_seconds <= 0 and self._every_steps <= 0:
            message = f"rnd.resume(every={every!r}): use a timedelta, or 1 step or more"
            raise ContractError("BadEvery", message)
        self._contents = CheckpointContents(self.model, parts)
        if self.folder is None:
            return {}
        if self.ranks.rank == 0:
            self._remove_stale()
        self._sigterm.install()
        self._beat(watched=False)
        progress = self._restore_latest(self._contents)
        self._saved_at = time.monotonic()
        self._sync_steps.begin(self._steps)
        return progress

    def step(self, progress: dict[str, Any]) -> None:
        """See `Round.step`."""
        self._steps += 1
        self._progress = progress
        self._beat()
        if self._steps >= self._sync_steps.next:
            self._sync()
        elif self._is_save_step():
            self._save()

    def alive(self) -> None:
        """See `Round.alive`."""
        self._beat()

    def pause_hang_detection(self) -> None:
        """Stop the hang detection, because publishing the result may take longer than a step."""
        self._beat(watched=False)

    def close(self, *, submitted: bool) -> None:
        """End the round on this rank, and act on a SIGTERM that came after the last step."""
        self.heartbeat.beat(0, watched=False, saves=False)
        if submitted and self.ranks.rank == 0 and self.folder is not None:
            _remove(self.folder.parent)
        self._sigterm.uninstall(reraise=submitted)

    def _sync(self) -> None:
        elapsed = time.monotonic() - self._saved_at
        due = self._is_save_step() or 0 < self._every_seconds <= elapsed
        terminated, due = self._sync_steps.sync(
            self._steps, terminated=self._sigterm.received, due=due
        )
        if terminated:
            self._stop()
        elif due:
            self._save()

    def _is_save_step(self) -> bool:
        return self._every_steps > 0 and self._steps % self._every_steps == 0

    def _stop(self) -> None:
        """Save a snapshot and end this process; the next attempt continues after this step."""
        saved = self._save()
        self.stopped = True
        next_time = "the next attempt goes on from there" if saved else "this step was not saved"
        outcome.Outcome(
            exit=Exit.TRY_AGAIN,
            reason=outcome.TERMINATED,
            message=f"stopped by SIGTERM after step {self._steps}; {next_time}",
            rank=self.ranks.rank,
            at=time.monotonic(),
        ).write()
        collective.skip_shutdown_barrier()
        raise SystemExit(int(Exit.TRY_AGAIN))

    def _save(self) -> bool:
        """Save the round's progress in a new snapshot.

        If the snapshot cannot be written, log why, and continue the training.
        """
        if self.folder is None or self._contents is None:
            return False
        # Read the states of the random generators first, because saving may draw random numbers.
        generators = seeds.get_rng_states()
        self._beat(watched=False)
        try:
            progress = json.loads(json.dumps(self._progress))
        except (TypeError, ValueError) as error:
            message = f"rnd.step(...): {error}; pass values that JSON can hold, such as numbers"
            raise ContractError("BadProgress", message) from error
        tensors, contents = self._contents.collect()
        own = {"contents": contents, "generators": generators}
        metadata = {**self.metadata, "steps": self._steps, "progress": progress}
        started = time.monotonic()
        try:
            target = self.folder / str(self._steps)
            storage.write(target, self.ranks, tensors=tensors, rank_objects=own, metadata=metadata)
        except CheckpointError as error:
            self._log(f"step {self._steps} was not saved: {error}")
            return False
        finally:
            self._saved_at = time.monotonic()
            self._beat()
        self._log(f"step {self._steps} was saved in {self._saved_at - started:.1f} s")
        if self.ranks.rank == 0:
            for folder in self._list_checkpoints():
                if folder.name != str(self._steps):
                    _remove(folder)
        return True

    def _restore_latest(self, contents: CheckpointContents) -> dict[str, Any]:
        """Restore the script's objects from the newest intact snapshot, and return its progress."""
        for folder in self.ranks.broadcast(
            self._list_checkpoints() if self.ranks.rank == 0 else None
        ):
            try:
                saved = storage.read(folder, self.ranks)
                if any(saved.metadata.get(name) != value for name, value in self.metadata.items()):
                    raise CheckpointError("it belongs to another round")
                self._restore(saved, contents)
            except CheckpointError as error:
                self._log(f"the snapshot of step {folder.name} is not used: {error}")
                continue
            progress = dict(saved.metadata["progress"])
            # With a privacy budget, the script's progress may hold losses, which have no noise.
            is_private = self.task is not None and self.task.budget is not None
            shown = "" if is_private else f" {json.dumps(progress)}"
            self._log(f"continues after step {self._steps}{shown}")
            return progress
        return {}

    def _restore(self, saved: Checkpoint, contents: CheckpointContents) -> None:
        """Restore the script's objects from a snapshot. If the snapshot does not fit, return to the
        round's start and raise SnapshotError."""
        own = saved.load_rank_objects(self.ranks)
        try:
            contents.restore(saved, own["contents"], self.ranks)
        except CheckpointError:
            self.restart()
            raise
        self._steps = int(saved.metadata["steps"])
        if saved.world == self.ranks.world:
            seeds.set_rng_states(own["generators"])
        else:  # the saved random generators fit only the old number of ranks, so derive new seeds
            number, participant = int(self.metadata["round"]), str(self.metadata["participant"])
            rank = self.ranks.rank
            seeds.reseed(seeds.derive(self._steps, number, participant, rank, self.secret))

    def _list_checkpoints(self) -> list[Path]:
        """Folders with snapshots of this round, the newest first."""
        assert self.folder is not None
        try:
            names = [name for name in os.listdir(self.folder) if name.isdigit()]
        except OSError:
            return []
        return [self.folder / name for name in sorted(names, key=int, reverse=True)]

    def _remove_stale(self) -> None:
        """Remove snapshots of earlier rounds, and unfinished snapshots."""
        assert self.folder is not None
        for folder in [*self.folder.parent.glob("*"), *self.folder.glob(".tmp-*")]:
            if folder != self.folder:
                _remove(folder)

    def _beat(self, *, watched: bool = True) -> None:
        self.heartbeat.beat(self._steps, watched=watched, saves=self._sigterm.installed)

    def _log(self, line: str) -> None:
        if self.ranks.rank == 0:
            log(line)


def create_checkpointer(
    task: ParticipantTask,
    model: Any,
    ranks: Ranks,
    restart: Callable[[], None],
    secret: str = "",
) -> Checkpointer:
    """Make the object that saves a round's progress; without a scratch volume it saves nothing."""
    digest = task.model.digest if task.model is not None else ""
    short = digest.partition(":")[2][:16] or "none"
    folder = (
        round_state.participant_folder(task) / "midround" / f"{task.round}-{short}"
        if round_state.is_persistent()
        else None
    )
    metadata = {
        "uid": task.uid,
        "round": task.round,
        "participant": task.participant,
        "base": digest,
    }
    if task.sealing is not None:
        # The participant signs its task, so no part of the update may come from another one.
        metadata["task"] = digest_task(task)
    return Checkpointer(
        task=task,
        model=model,
        ranks=ranks,
        folder=folder,
        metadata=metadata,
        restart=restart,
        heartbeat=_get_heartbeat(ranks.rank),
        secret=secret,
    )


def create_standalone_checkpointer(model: Any, ranks: Ranks) -> Checkpointer:
    """The `Checkpointer` of a run outside a federation, which allows all calls and saves nothing."""
    return Checkpointer(
        task=None,
        model=model,
        ranks=ranks,
        folder=None,
        metadata={},
        restart=lambda: None,
        heartbeat=_get_heartbeat(ranks.rank),
    )


_heartbeats: dict[int, Heartbeat] = {}


def _get_heartbeat(rank: int) -> Heartbeat:
    """The object that writes this rank's heartbeats, the same for all rounds of the process."""
    if rank not in _heartbeats:
        _heartbeats[rank] = Heartbeat(rank)
    return _heartbeats[rank]


def _remove(folder: Path) -> None:
    """Remove a folder; if the removal fails, the next round tries again."""
    with contextlib.suppress(OSError):
        publication.remove(folder)
