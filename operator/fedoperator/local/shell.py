"""The loop of `fedtrain run`: observe the processes, call `decide`, carry out its plan, wait."""

import math
import os
import signal
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from fedoperator.api.round import Record, record_name
from fedoperator.api.training import Training
from fedoperator.local import applied, basemodel, remote, report
from fedoperator.local.children import Children
from fedoperator.local.folder import Folder, Refused
from fedoperator.local.gateway import GatewayAddress, GatewayProcess
from fedoperator.local.machine import Machine
from fedoperator.local.report import RunOutput
from fedoperator.local.signals import Signals
from fedoperator.local.tracking import TrackerProcess
from fedoperator.rounds.decide import decide
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.plan import Plan
from fedtrain.contract import Role

AGAIN = "run the same command again to go on"
_BREATH = 0.01
"""Seconds between two reconciliations while each reconciliation changes the training or its
workloads."""
_SHORTEST = 0.05
"""Minimum seconds between reconciliations that change nothing."""
_BAR = 0.5
"""Seconds between reconciliations that only update the clock on a terminal."""
_GOODBYE = 10.0
"""Seconds that the scripts of resident processes get to exit after the training has ended."""
UNFINISHED = 3
"""Exit code if a training neither succeeds nor fails: it is suspended, or blocked for too long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of `fedtrain run`. document, sites: the training and the FederatedSites in its
    file, not validated. scripts: the working folder of the trainers' commands. jobs: number of
    ranks that run at a time, by default the number of cores. give_up_after: time after which
    `fedtrain run` gives up a blocked training, or None to wait for ever. gateway: where the gateway
    listens for sites, or None if all participants train on this machine.
    """

    document: dict[str, Any]
    scripts: Path
    out: Path
    sites: Sequence[dict[str, Any]] = ()
    gateway: GatewayAddress | None = None
    jobs: int | None = None
    quiet: bool = False
    claims: Mapping[str, Path] = field(default_factory=dict)
    secrets: Mapping[str, Path] = field(default_factory=dict)
    give_up_after: timedelta | None = timedelta(minutes=10)


def run(options: Options) -> int:
    """Run the training to its end; returns the exit code. Raises Refused."""
    folder = Folder(options.out.resolve())
    machine = Machine(
        folder=folder, scripts=options.scripts, claims=options.claims, secrets=options.secrets
    )
    # Refuse an invalid training file before making the --out folder.
    spec, keys = applied.checked(options.document, None).spec, applied.keys_of(options.sites)
    if options.gateway is not None:
        applied.check_sites(spec, keys)
    with folder.held():
        training = applied.checked(options.document, folder.read())
        here = training.spec if options.gateway is None else remote.without_sites(training.spec)
        refusals = list(machine.refusals(here))
        if refusals:
            raise Refused("\n".join(refusals))
        gateway = None
        if options.gateway is not None:
            gateway = GatewayProcess(folder, options.gateway, keys)
        if training.spec.model.hub is not None and not training.status.terminal:
            training = _with_base_model(training, folder, options)
        folder.write_training(training)
        children = Children(folder, machine, options.jobs or os.cpu_count() or 1, gateway)
        children.resume()
        telling = report.make(quiet=options.quiet)
        if gateway is not None:
            gateway.telling = telling
        for remark in (*remote.remarks(training.spec, options.gateway), *machine.remarks(here)):
            telling.say(remark)
        with Signals() as signals:
            children.news = signals.wake
            tracking = TrackerProcess(folder, training, telling)
            try:
                return Shell(folder, training, children, tracking, telling).run(options, signals)
            finally:
                children.stop(hurry=lambda: len(signals.told) > 1)
                telling.close()
                tracking.end(hurry=lambda: bool(signals.told))


def _with_base_model(training: Training, folder: Folder, options: Options) -> Training:
    """Fetch the base model, and return the training with its commit and digest in the status.
    They are saved with the first status, from which on spec.model is fixed."""
    say = report.RunOutput(quiet=options.quiet).say
    base = basemodel.provide(training, folder, options.claims, quiet=options.quiet)
    say(f"base model {base.hub} at commit {base.commit}")
    return training.model_copy(update={"status": training.status.model_copy(update={"base": base})})


class Shell:
    """Runs one training in its folder, which is locked against other runs."""

    def __init__(
        self,
        folder: Folder,
        training: Training,
        children: Children,
        tracking: TrackerProcess,
        telling: RunOutput,
    ) -> None:
        self._folder = folder
        self._training = training
        self._children = children
        self._tracking = tracking
        self._report = telling
        self._records: dict[int, Record] = {}
        self._forgotten = 0
        """Number of the round before which all FederatedRounds are deleted."""
        self._blocked_since: float | None = None
        self._has_tried = False
        """Whether this run has created a workload other than the preparation or the hub; failures
        of an earlier run do not end this run."""

    def run(self, options: Options, signals: Signals) -> int:
        """Run until the training is over or cannot continue, or until a signal asks to stop.
        Returns the exit code."""
        if self._training.status.round and not self._training.status.terminal:
            self._report.say(f"goes on with round {self._training.status.round}")
        if self._training.status.terminal:
            self._report.say(
                "this training is over and is not run again; use another --out for that"
            )
        while not signals.told:
            changed = self._children.look()
            plan = self._decided()
            changed |= self._commit(plan)
            self._report.show(self._training, self._record(self._training.status.round))
            self._tracking.tell()
            if changed:
                signals.wait(_BREATH)
                continue
            code = self._ended(options.give_up_after)
            if code is not None:
                return code
            signals.wait(self._patience(plan))
        self._report.close()
        name = signal.Signals(signals.told[0]).name
        self._report.complain(f"stopped by {name}; {AGAIN}")
        return 128 + signals.told[0]

    def _decided(self) -> Plan:
        number = self._training.status.round
        records = [self._record(n) for n in (number - 1, number, number + 1) if n >= 0]
        known = [record for record in records if record is not None]
        return decide(self._training, known, self._children.observed(), datetime.now(UTC))

    def _record(self, number: int) -> Record | None:
        if number not in self._records:
            record = self._folder.read_record(record_name(self._training.name, number))
            if record is None:
                return None
            self._records[number] = record
        return self._records[number]

    def _commit(self, plan: Plan) -> bool:
        """Write the FederatedRounds and the status in `plan`, then create and delete its workloads.
        Returns whether the plan changed a FederatedRound or a workload."""
        for record in plan.records:
            number = record.spec.round
            before = self._record(number)
            self._records[number] = self._folder.write_record(record, self._training)
            if report.is_told(record) and not report.is_told(before):
                self._report.say(report.round_line(record, self._training.spec.rounds))
        if plan.status != self._training.status:
            if plan.status.global_model != self._training.status.global_model:
                self._blocked_since = None
            self._folder.write_status(plan.status)
            self._training = self._training.model_copy(update={"status": plan.status})
        for event in plan.events:
            # The last line of `fedtrain run` gives the cause of the failure; do not print the cause
            # twice.
            why = plan.status.message if plan.status.phase == "Failed" else ""
            if (event.cause or event.message) not in why:
                self._report.event(event)
        for workload in plan.create:
            self._children.create(workload)
            self._has_tried |= workload.identity.role is not Role.PREPARE
        self._children.hand(plan)
        for child in plan.delete:
            self._children.delete(child)
        if plan.forget_before is not None and plan.forget_before > self._forgotten:
            self._forget(plan.forget_before)
        return bool(plan.records or plan.create or plan.delete)

    def _forget(self, before: int) -> None:
        """Delete the FederatedRounds of all rounds before `before`, also those of an earlier
        run."""
        self._folder.forget_records({record_name(self._training.name, n) for n in range(before)})
        self._records = {n: record for n, record in self._records.items() if n >= before}
        self._forgotten = before

    def _ended(self, give_up_after: timedelta | None) -> int | None:
        """If the training is over or cannot continue, print the last line and return the exit code;
        otherwise return None."""
        status = self._training.status
        if status.terminal:
            self._children.goodbye(_GOODBYE)
        if status.phase == "Succeeded":
            self._report.close()
            self._report.last(report.epilogue(self._training, self._folder.exchange))
            return 0
        if status.phase == "Failed":
            self._report.close()
            self._report.complain(f"Failed: {status.reason}: {status.message}")
            return 1
        if status.phase == "Suspended" and self._children.idle:
            self._report.close()
            self._report.complain(f"Suspended: {status.message}, and {AGAIN}")
            return UNFINISHED
        if status.phase == "Blocked" and self._blocked_since is None:
            self._blocked_since = time.monotonic()
        # A blocked training leaves the phase Blocked while it retries, so only a new global model
        # resets `_blocked_since`.
        if self._blocked_since is None or status.phase != "Blocked":
            return None
        hopeless = self._has_tried and self._scripts_fail()
        patience = math.inf if give_up_after is None else give_up_after.total_seconds()
        if time.monotonic() - self._blocked_since < (0.0 if hopeless else patience):
            return None
        self._report.close()
        self._report.complain(f"Blocked: {status.reason}: {status.message}; {AGAIN}")
        return UNFINISHED

    def _scripts_fail(self) -> bool:
        """Whether a blocked training cannot continue by itself. A training cannot continue if all
        remaining scripts or all attempts to make the initial model have failed, or if the user's
        checkpoint is invalid."""
        record = self._record(self._training.status.round)
        if record is None:
            return False
        status = record.status
        work = status.participants or [one for one in (status.prepare, status.init) if one]
        last = [one for one in work if one.state != "Accepted"]
        if (init := status.init) is not None and init.state == "Retrying":
            # `fedtrain run`, unlike a cluster, waits for no new checkpoint and no new image.
            retries = self._training.spec.retries
            retries_used_up = init.failure == Failure.COUNTED and init.failures > retries
            return retries_used_up or init.failure == Failure.DATA
        return bool(last) and all(
            one.state == "Failed" and one.failure not in ("", Failure.FREE) for one in last
        )

    def _patience(self, plan: Plan) -> float | None:
        """Maximum seconds until the next reconciliation, or None to wait until a process ends."""
        moments = [_BAR] if self._report.moves else []
        if plan.wake_at is not None:
            moments.append((plan.wake_at - datetime.now(UTC)).total_seconds())
        if self._children.look_at is not None:
            moments.append(self._children.look_at - time.monotonic())
        return max(min(moments), _SHORTEST) if moments else None
