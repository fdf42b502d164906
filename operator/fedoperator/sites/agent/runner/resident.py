"""Keeps a participant's script running between tasks, for `--resident` and `site.resident`.

The agent's loop still sees one workload for each task. Behind them, a participant has at most one
group of resident processes for its script, and a key holder one more for its openings. A `Host`
runs each group, as local processes or as a Job, and a `LocalHub` gives it one task at a time. Tasks
that cannot share processes, such as the initial model, go to the host as they are.

Pods that outlive their agent finish the task that they have begun, but get no further one.
"""

import contextlib
import time
import uuid
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime

from fedoperator.api.base import truncate_time
from fedoperator.api.recipe_command import RecipeCommand
from fedoperator.protocol.offers import Offer
from fedoperator.resources.task_result import SITE_DISK_FAILED, TaskResult
from fedoperator.rounds.jobs.resident_pods import SHUTDOWN_GRACE
from fedoperator.rounds.observed import AttemptKey, Failure, WorkloadState, WorkloadStatus
from fedoperator.rounds.workloads import JOB_TIME_LIMIT
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.base import ConsentStore
from fedoperator.sites.agent.ledger import resident_folders
from fedoperator.sites.agent.runner import resident_notes
from fedoperator.sites.agent.runner.base import Host, Runner
from fedoperator.sites.agent.runner.local_hub import Channel, LocalHub
from fedoperator.sites.agent.runner.workloads import RESIDENT_SUFFIX, Residence
from fedoperator.sites.agent.unsent.origins import Worker
from fedoperator.sites.records import nofollow, storage
from fedoperator.sites.records.consent.coverage import Consent, consent_name
from fedtrain.contract import Role, is_local_only, resident_name

_READ_AT_START = (
    *("uid", "parameters", "seed", "adapters", "include", "exclude"),
    *("budget", "shared_noise", "roster"),
)
"""Fields of its first task from which the SDK or a recipe builds what all later tasks use."""

_CONSENT_CHANGED = "the consent has changed or ended"

_CHECK_INTERVAL = 1.0
"""Seconds between checks of a script's consent. A short round wakes the loop far more often, and
the loop checks each task that the gateway lists anyway."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Task:
    """An unfinished task, with the consent under which this agent has started it, if it has."""

    offer: Offer
    consent: Consent | None
    status: WorkloadStatus

    @classmethod
    def from_offer(cls, offer: Offer, consent: Consent | None) -> Task:
        status = WorkloadStatus(
            key=offer.key,
            name=offer.id,
            uid=str(uuid.uuid4()),
            nodes=offer.trainer.nodes or 1,
            created_at=truncate_time(datetime.now(UTC)),
            queued=True,
        )
        return cls(offer=offer, consent=consent, status=status)

    def has_same_terms(self, consent: Consent | None) -> bool:
        return bool(self.consent and consent and self.consent.spec == consent.spec)


@dataclass(slots=True, kw_only=True)
class Script:
    """A participant's resident processes.

    Args:
        name: Their workload's name at the host.
        first: The task with which they were started.
        task: The last task that they got, which they still work on if `is_busy`.
        ledger: Their folder for copies of the ledger, if they read people's data.
        has_begun: Whether they are known to have received that task.
        offer_ids: All tasks that they got from this agent.
        kill_at: When to stop waiting for their exit, once they get no more tasks.
    """

    name: str
    first: AttemptKey
    task: Task
    channel: Channel = field(default_factory=Channel)
    ledger: str | None = None
    is_busy: bool = False
    has_begun: bool = False
    offer_ids: set[str] = field(default_factory=set)
    started_at: float = field(default_factory=time.monotonic)
    idle_since: float = 0.0
    checked_at: float = 0.0
    kill_at: float | None = None

    @property
    def is_idle(self) -> bool:
        return not self.is_busy and self.kill_at is None

    @property
    def is_adopted(self) -> bool:
        """Whether an earlier agent has started them, so that they cannot reach this one's hub."""
        return self.task.consent is None

    def can_run(self, offer: Offer) -> bool:
        """Whether new processes would do the task as these do. A restored coordinator may repeat a
        task's id, for which these would send their old report."""
        last = self.task.offer
        return (
            offer.id not in self.offer_ids
            and (offer.trainer, offer.base) == (last.trainer, last.base)
            and all(getattr(offer.task, one) == getattr(last.task, one) for one in _READ_AT_START)
            and time.monotonic() - self.started_at < JOB_TIME_LIMIT.total_seconds() / 2
        )


class ResidentRunner(Runner):
    """Runs tasks in processes that stay for up to `idle_limit` seconds, if their offers ask for it.

    Args:
        hub: Without one, no processes stay, and the runner only follows those of an earlier agent.
        log: Prints a line for the data owner.
    """

    def __init__(
        self,
        host: Host,
        folder: RunDir,
        hub: LocalHub | None,
        idle_limit: float,
        log: Callable[[str], None],
    ) -> None:
        self._host = host
        self._folder = folder
        self._hub = hub
        self._idle_limit = idle_limit
        self._log = log
        self._scripts: dict[str, Script] = {}
        """By `_name_resident`."""
        self._queued: dict[str, Task] = {}
        """The tasks that wait for their participant's script, by offer id."""
        self._unrecorded: set[str] = set()
        self._without_head_start: set[str] = set()
        """The trainings of which the owner knows that they get no head start here."""
        notes, errors = resident_notes.read_all(folder.root)
        for error in errors:
            log(error)
        for note in notes:
            task = Task.from_offer(note.offer, None)
            self._scripts[_name_resident(note.offer)] = Script(
                name=note.name, first=note.first, task=task, is_busy=True, has_begun=note.has_begun
            )

    def poll(self) -> bool:
        changed = self._host.poll()
        found = self._host.statuses()
        for name, script in list(self._scripts.items()):
            processes = found.get(script.name)
            if processes is not None and script.is_busy:
                self._follow_task(script, processes)
                if script.is_busy and script.task.offer.id in self._unrecorded:
                    continue
            if processes is None or processes.finished:
                script.is_busy, script.kill_at = False, script.kill_at or time.monotonic()
                if not self._host.has_processes(script.task.offer.task.training, script.first):
                    resident_notes.remove(self._folder.root, script.name)
                    del self._scripts[name]
            elif script.kill_at is not None and time.monotonic() >= script.kill_at:
                self._host.stop(processes)
        self._remove_leftovers()
        if self._hub is not None:
            running = (one for one in self._scripts.values() if one.name in found)
            self._hub.admit({found[one.name].uid: one.channel for one in running})
        return changed

    def statuses(self) -> Mapping[str, WorkloadStatus]:
        """A task in resident processes has the uid of their workload."""
        found = self._host.statuses()
        statuses = {name: status for name, status in found.items() if not status.resident}
        statuses |= {name: task.status for name, task in self._queued.items()}
        for script in self._scripts.values():
            if script.is_busy:
                statuses[script.task.offer.id] = _mirror(script.task.status, found.get(script.name))
        return statuses

    def start(self, offer: Offer, consent: Consent) -> None:
        if offer.id in self.statuses():
            return
        may_stay = offer.task.role.traits.may_be_resident and not is_local_only(offer.task)
        if self._hub is not None and offer.resident and may_stay:
            self._queued[offer.id] = Task.from_offer(offer, consent)
            self._dispatch(self._queued[offer.id])
        else:
            self._explain_no_head_start(offer)
            self._free_name(offer)
            self._host.start(offer, consent)

    def is_allowed(self, workload: WorkloadStatus, consents: ConsentStore, now: datetime) -> bool:
        task = self._queued.get(workload.name)
        for script in self._scripts.values():
            if script.is_busy and script.task.offer.id == workload.name:
                if time.monotonic() - script.checked_at < _CHECK_INTERVAL:
                    return True
                task, script.checked_at = script.task, time.monotonic()
        if task is None:
            return self._host.is_allowed(workload, consents, now)
        return not consents.check(task.offer, now, is_newest=False).lacks_consent

    def stop(self, workload: WorkloadStatus) -> None:
        self._queued.pop(workload.name, None)
        for script in self._scripts.values():
            if script.is_busy and script.task.offer.id == workload.name:
                self._end(script, "its task was stopped", at_once=True)
                return
        self._host.stop(workload)

    def has_processes(self, training: str, key: AttemptKey) -> bool:
        ending = (one.task.offer for one in self._scripts.values() if one.kill_at is not None)
        if any((offer.task.training, offer.key) == (training, key) for offer in ending):
            return True
        return self._host.has_processes(training, key)

    def drain(self, worker: Worker) -> bool:
        script = self._scripts.get(resident_name(Role.TRAIN, worker.consent))
        if script is None or script.task.offer.task.uid != worker.uid:
            return self._host.drain(worker)
        self._end(script, "its unsent work is being discarded", at_once=True)
        return False

    def manage_idle(self, consents: ConsentStore, trainings: Container[str], now: datetime) -> bool:
        found = self._host.statuses()
        for script in self._scripts.values():
            is_stopping = found[script.name].deleting if script.name in found else True
            is_due = self._queued or time.monotonic() - script.checked_at >= _CHECK_INTERVAL
            if is_due and not (script.is_busy or is_stopping):
                script.checked_at = time.monotonic()
                if not _has_consent(script.task, consents, now):
                    self._end(script, _CONSENT_CHANGED, at_once=True)
        before = len(self._queued)
        for task in list(self._queued.values()):
            ahead = self._scripts.get(_name_resident(task.offer))
            if (ahead is not None and ahead.is_busy) or _has_consent(task, consents, now):
                self._dispatch(task)
            else:  # the agent starts it again if the owner's new answer allows that
                del self._queued[task.offer.id]
        for script in self._scripts.values():
            if script.is_idle and (why := self._reason_to_end(script, trainings, found)):
                self._end(script, why)
        self._make_room(found)
        return len(self._queued) != before

    def close(self) -> None:
        """Tell all scripts that there are no more tasks, because the agent is stopping."""
        if self._hub is not None:
            self._hub.close()
        self._hub = None
        self._queued.clear()
        for script in self._scripts.values():
            if script.is_busy:
                self._note_beginning(script)

    def _explain_no_head_start(self, offer: Offer) -> None:
        """Tell the owner once that a training asks for a head start, which this agent prevents."""
        task = offer.task
        is_prevented = self._hub is None and offer.resident and task.role is Role.TRAIN
        if not is_prevented or task.uid in self._without_head_start:
            return
        command = RecipeCommand.parse(offer.trainer)
        if command is not None and command.has_head_start:
            self._without_head_start.add(task.uid)
            remedy = "to allow it, run the agent with --resident (site.resident in Helm)"
            self._log(f"{consent_name(offer)} trains without a head start; {remedy}")

    def _follow_task(self, script: Script, processes: WorkloadStatus) -> None:
        if script.channel.is_done:
            self._finish(script, processes, TaskResult(WorkloadState.SUCCEEDED))
        elif script.is_adopted and not script.has_begun:
            self._end(script, "its task may not have arrived before the restart", at_once=True)
        elif processes.finished:
            self._handle_exit(script, processes)
        elif script.is_adopted and self._has_receipt(script.task.offer):
            self._finish(script, processes, TaskResult(WorkloadState.SUCCEEDED))
            if not script.is_busy:
                self._end(script, "the agent has restarted", at_once=True)
        else:
            self._note_beginning(script)

    def _note_beginning(self, script: Script) -> None:
        if script.channel.has_begun and not script.has_begun:
            script.has_begun = True
            try:
                self._write_note(script)
            except OSError as error:
                self._log(f"a restart would stop {_describe(script.task.offer)}: {error}")

    def _remove_leftovers(self) -> None:
        """Delete the workloads that no script has, such as an earlier agent's idle ones. One that
        has failed keeps its log for as long as its task's outcome is needed."""
        found, scripts = self._host.statuses(), self._scripts.values()
        outcomes = (one for one in found.values() if not one.resident and not self._host.keeps_logs)
        failed = {one.uid for one in outcomes if one.state is WorkloadState.FAILED}
        names = {script.name for script in scripts}
        for processes in [one for one in found.values() if one.resident]:
            if processes.name not in names and processes.uid not in failed:
                self._host.stop(processes)
        with contextlib.suppress(OSError):  # `LedgerCopies` reports what is wrong with the folder
            resident_folders.remove_unused(self._folder.root, {one.ledger or "" for one in scripts})

    def _free_name(self, offer: Offer) -> None:
        """Delete a workload that was started with the same task, as a Job is named after that."""
        if (earlier := self._host.statuses().get(offer.id + RESIDENT_SUFFIX)) is not None:
            self._host.stop(earlier)

    def _make_room(self, found: Mapping[str, WorkloadStatus]) -> None:
        """End the script that has been idle longest if a task waits for what it may hold."""
        is_queued = any(one.queued and one.key.role is not Role.OPEN for one in found.values())
        is_full = any(map(_lacks_room, found.values()))
        holding = [
            one for one in self._scripts.values() if is_full or one.first.role is not Role.OPEN
        ]
        idle = [script for script in holding if script.is_idle]
        if (is_queued or is_full) and idle and all(one.kill_at is None for one in holding):
            longest = min(idle, key=lambda script: script.idle_since)
            needs = "room in the cluster" if is_full else "its GPUs, or its ranks under --jobs"
            self._end(longest, f"another task needs {needs}")

    def _reason_to_end(
        self, script: Script, trainings: Container[str], found: Mapping[str, WorkloadStatus]
    ) -> str:
        """Why an idle script must not stay, or an empty text if it may."""
        offer = script.task.offer
        if offer.task.uid not in trainings:
            return "the training has no more tasks for it"
        if offer.task.role is Role.PERSONALIZE:  # the others may need hours for theirs
            return "fine-tuning was its last task"
        limit = min(self._idle_limit, offer.idle_timeout or self._idle_limit)
        if time.monotonic() - script.idle_since >= limit:
            return f"it has been idle for {limit:g} s"
        for name, other in found.items():
            is_own = name.startswith(offer.task.uid) and other.key.resident == offer.key.resident
            if is_own and not other.resident and not other.finished:
                return "the participant's next task has processes of its own"
        return ""

    def _dispatch(self, task: Task) -> None:
        """Give a queued task to its participant's script, or to a new one once that has exited."""
        script = self._scripts.get(_name_resident(task.offer))
        try:
            if script is None:
                self._launch(self._queued.pop(task.offer.id))
            elif self._is_ready_for(script, task):
                self._assign(self._queued.pop(task.offer.id), script)
        except resident_folders.ERRORS as error:
            self._queued.pop(task.offer.id, None)
            result = TaskResult.from_failure(Failure.COUNTED, SITE_DISK_FAILED, str(error))
            self._record(task.offer, result.apply_to(replace(task.status, queued=False)))
            if (script := self._scripts.get(_name_resident(task.offer))) is not None:
                self._end(script, "its task could not start", at_once=True)

    def _is_ready_for(self, script: Script, task: Task) -> bool:
        """Whether a script can begin a task now. One that never could is ended. Raises OSError."""
        if script.is_idle and not script.task.has_same_terms(task.consent):
            self._end(script, _CONSENT_CHANGED, at_once=True)
        elif script.is_idle and not script.can_run(task.offer):
            self._end(script, "the next task needs new processes")
        if not script.is_idle or script.ledger is None:
            return script.is_idle
        return not resident_folders.is_occupied(self._folder.root, script.ledger)

    def _launch(self, task: Task) -> None:
        """Start new processes. If the host fails to, the next poll finds the script gone."""
        offer = task.offer
        assert self._hub is not None, "otherwise no task is queued"
        assert task.consent is not None, "only this agent's tasks are queued"
        self._free_name(offer)
        script = Script(name=offer.id + RESIDENT_SUFFIX, first=offer.key, task=task)
        if offer.task.role.traits.reads_people:
            script.ledger = resident_folders.choose_name(self._folder.root, offer.id)
        self._scripts[_name_resident(offer)] = script
        self._assign(task, script)
        residence = Residence(hub=self._hub.address, ledger=script.ledger)
        self._host.launch(offer, task.consent, residence)
        self._log(f"starting {_describe(offer)} ({self._host.locate_log(offer, offer.key)})")

    def _assign(self, task: Task, script: Script) -> None:
        folder, offer = self._folder, task.offer
        assert self._hub is not None, "otherwise no task is queued"
        # Write the token each time, because the agent deletes a training's files after an idle day.
        token = storage.hub_token_file(folder, offer)
        script.channel.write_token(folder.exchange, token, self._host.token_mode)
        if script.ledger is not None:
            resident_folders.refill(folder.root, script.ledger, offer.id)
        # The first task comes with the workload.
        script.task, script.has_begun = task, not script.offer_ids
        self._write_note(script)
        script.is_busy = True
        script.offer_ids.add(offer.id)
        self._hub.assign(script.channel, offer.task)

    def _write_note(self, script: Script) -> None:
        note = resident_notes.Note(
            name=script.name,
            first=script.first,
            offer=script.task.offer,
            has_begun=script.has_begun,
        )
        resident_notes.write(self._folder.root, note)

    def _has_receipt(self, offer: Offer) -> bool:
        output = storage.output_folder(self._folder, offer)
        return output / offer.receipt_name in nofollow.list_folder(self._folder.exchange, output)

    def _handle_exit(self, script: Script, processes: WorkloadStatus) -> None:
        """Settle the task of a script that has exited without reporting it done."""
        offer = script.task.offer
        if self._has_receipt(offer):
            self._finish(script, processes, TaskResult(WorkloadState.SUCCEEDED))
        elif not script.has_begun and not script.channel.has_begun:
            # The script left its loop, or crashed, after the previous task's result.
            self._queued = {offer.id: script.task, **self._queued}
        elif processes.state is WorkloadState.FAILED:
            failed = TaskResult(
                processes.state, processes.problem, processes.result, processes.failure
            )
            self._finish(script, processes, failed)
        else:
            log = self._host.locate_log(offer, script.first)
            message = f"the script exited without a result for this task ({log})"
            failed = TaskResult.from_failure(Failure.CONTRACT, "NoSubmit", message)
            self._finish(script, processes, failed)

    def _finish(self, script: Script, processes: WorkloadStatus, result: TaskResult) -> None:
        status = replace(script.task.status, uid=processes.uid, queued=False)
        if not self._record(script.task.offer, result.apply_to(status)):
            return
        if result.state is WorkloadState.SUCCEEDED:  # otherwise some ranks may still be working
            resident_notes.remove(self._folder.root, script.name)
        script.is_busy, script.idle_since = False, time.monotonic()

    def _record(self, offer: Offer, outcome: WorkloadStatus) -> bool:
        """Store a task's outcome, or say once why the next poll has to try again."""
        try:
            self._host.record(outcome)
        except OSError as error:
            if offer.id not in self._unrecorded:
                self._log(f"cannot record how {offer.id} has ended: {error}; retrying")
            self._unrecorded.add(offer.id)
            return False
        self._unrecorded.discard(offer.id)
        return True

    def _end(self, script: Script, why: str, *, at_once: bool = False) -> None:
        """Let a script run the code after its loop and exit, or terminate it `at_once`."""
        if at_once and (processes := self._host.statuses().get(script.name)) is not None:
            self._host.stop(processes)
        if is_new := script.kill_at is None:
            self._log(f"stopping {_describe(script.task.offer)}: {why}")
        grace = 0.0 if at_once else SHUTDOWN_GRACE.total_seconds()
        script.is_busy, script.kill_at = False, time.monotonic() + grace
        if self._hub is not None:
            self._hub.end(script.channel)
            if is_new:
                self._hub.wake()  # processes that were still queued end without a signal


def _mirror(task: WorkloadStatus, processes: WorkloadStatus | None) -> WorkloadStatus:
    """The status of an unfinished task, given that of the processes which have it."""
    if processes is None or processes.finished:
        return task
    return replace(
        processes, key=task.key, name=task.name, created_at=task.created_at, resident=False
    )


def _lacks_room(workload: WorkloadStatus) -> bool:
    """Whether a Job's pods find no node, or exceed a quota."""
    problem = None if workload.finished else workload.problem
    return problem is not None and (problem.reason == "Unschedulable" or "quota" in problem.message)


def _name_resident(offer: Offer) -> str:
    """Tasks with the same name share their resident processes."""
    return resident_name(offer.task.role, consent_name(offer))


def _describe(offer: Offer) -> str:
    what = "opener" if offer.task.role is Role.OPEN else "script"
    return f"the resident {what} of {consent_name(offer)}"


def _has_consent(task: Task, consents: ConsentStore, now: datetime) -> bool:
    """Whether the task's consent is unchanged, and would let it start now."""
    decision = consents.check(task.offer, now, is_newest=False)
    return not decision.blockers and task.has_same_terms(decision.consent)
