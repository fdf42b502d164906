"""A participant's privacy budget in one round: plan the round, charge it, and only then train.

`plan` refuses a round that would exceed the privacy budget, and `spend` writes the attempt into the
ledger before its first step, because even a failure can tell something about a noisy gradient. With
shared noise, `SharedBudget` does both. `check_limit` guards the owner's limit against tasks that
have no budget.
"""

import contextlib
import os
import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from fedtrain.contract import (
    BUDGET_SPENT,
    IDENTITY_ENV,
    LEDGER_ENV,
    ROSTER_FILE,
    SCHEMA_FILE,
    SCRATCH_ENV,
    ParticipantTask,
    Role,
    is_local_only,
    strategy_info,
)
from fedtrain.contract.spending import read_spending
from fedtrain.errors import ContractError, DataError, TryAgain, is_disk_full
from fedtrain.files import publication
from fedtrain.log import log
from fedtrain.privacy import accounting, ledger
from fedtrain.privacy.accounting.shares import Share
from fedtrain.privacy.ledger import Ledger, LedgerLine, Limit, PatientCount, gaps, room
from fedtrain.privacy.ledger import files as ledger_files
from fedtrain.privacy.ledger import ids as ledger_ids
from fedtrain.privacy.ledger import shared as ledger_shared
from fedtrain.supervisor import trial_notes
from fedtrain.supervisor.task_reader import runs_local_only


class AttemptBudget:
    """A participant's privacy budget in one attempt; only rank 0 uses it.

    accepted: (round, attempt) of the participant's last accepted update, or None.
    """

    def __init__(self, task: ParticipantTask, accepted: tuple[int, int] | None) -> None:
        assert task.budget is not None, "the caller has a budget"
        self._task = task
        self._spec = task.budget
        self._budget = Limit(
            epsilon=float(task.budget["epsilon"]), delta=float(task.budget["delta"])
        )
        self._accepted = accepted

    def plan(
        self, patients: int, batch: int, epochs: float, steps: int | None = None
    ) -> LedgerLine:
        """Plan this round's private steps, and return the round's line for the privacy ledger.

        The first attempt of a training adds noise to the exact number `patients`, and records the
        result; nothing else depends on the exact number. Later rounds use the numbers of the first
        round. `steps`, if given, takes the place of `epochs`. Raises DataError (BudgetSpent,
        BudgetUnusable, LedgerMissing, LedgerDamaged) and ContractError (BudgetChanged, NoScratch).
        """
        task = self._task
        with _ledger_errors(task):
            known = ledger.read(_require_ledger(self._task))
            _check_history(task, self._accepted, known)
            numbers: dict[str, Any] = {
                "round": task.round,
                "attempt": task.attempt,
                "epsilon": self._budget.epsilon,
                "delta": self._budget.delta,
                "rounds": int(self._spec["rounds"]),
                "batch": batch,
                **({"epochs": epochs} if steps is None else {"steps": steps}),
            }
            if before := known.lines_of(task.uid):
                line = replace(ledger_ids.repeat(before[0], task.round, task.attempt), **numbers)
            else:
                if known.is_new:
                    log(f"the privacy ledger in {known.folder} is new; nothing is spent yet")
                known = ledger.update(known.folder, lambda now: self._with_count(now, patients))
                plan = self._plan_steps(known, batch, epochs, steps)
                derived: dict[str, Any] = {"steps": plan.steps, "epochs": plan.steps * plan.rate}
                line = LedgerLine(
                    training=task.training,
                    uid=task.uid,
                    patients=plan.patients,
                    noise=plan.noise,
                    rate=plan.rate,
                    **(derived | numbers),
                )
            may_resume = any(one.round == task.round and one.taken for one in before)
            known.with_line(replace(line, taken=0) if may_resume else line)
            return line

    def spend(self, line: LedgerLine) -> LedgerLine:
        """Write `line` into the privacy ledger as a whole round, and return it with its id.

        Only `confirm` stores its steps. A crash could otherwise leave them without their line, to
        be taken for those of another. Raises DataError (BudgetSpent) unless there is room for them.
        """

        def add_line(known: Ledger) -> Ledger:
            longer = known.with_line(line)
            return longer.with_taken(longer.lines[-1].id, None)

        with _ledger_errors(self._task):
            return ledger.update(_require_ledger(self._task), add_line).lines[-1]

    def confirm(self, line: LedgerLine, steps: int) -> float:
        """Let a line from `spend` count so many steps, which may then run; return the epsilon that
        this training has spent. Raises DataError (BudgetSpent, LedgerMissing)."""

        def set_steps(known: Ledger) -> Ledger:
            if all(one.id != line.id for one in known.lines):
                message = f"the ledger in {known.folder} has lost this attempt, so it stops"
                raise DataError("LedgerMissing", f"{message}; restore the ledger")
            return known.with_taken(line.id, steps).check_spent(line)

        return _charge(self._task, set_steps)

    def has_paid(self, line_id: str, steps: int) -> bool:
        """Whether the ledger has this line, with at least so many steps."""
        with _ledger_errors(self._task):
            lines = ledger.read(_require_ledger(self._task)).lines
        return any(line.id == line_id and line.charged >= steps for line in lines)

    def _with_count(self, known: Ledger, patients: int) -> Ledger:
        """The ledger with this training's noisy patient count, if the limit has room for the whole
        training. The check comes first, so that a refused training spends nothing."""
        known.check_budget(self._task.uid, self._budget)
        self._check_room(known)
        if known.count_of(self._task.uid) is not None:
            return known
        noise = accounting.count_noise(self._budget.epsilon, self._budget.delta)
        count = PatientCount(
            training=self._task.training,
            uid=self._task.uid,
            epsilon=self._budget.epsilon,
            delta=self._budget.delta,
            patients=max(1, round(patients + draw_noise(noise))),
            noise=noise,
            time=ledger_shared.format_now(),
        )
        counted = replace(known, counts=(*known.counts, count))
        counted.check_limits(self._task.uid)
        return counted

    def _check_room(self, known: Ledger) -> None:
        """Raises DataError (BudgetSpent) if a limit leaves too little for this training."""
        limit = room.find_full_limit(known, self._task.uid, self._budget)
        if limit is None:
            return
        spent = room.list_spent_by_others(known, self._task.uid)
        left = _epsilon_left(limit, spent, self._budget.delta)
        lower = f"start a new training with epsilon {left:.2f} or less, or " if left else ""
        raise DataError(
            BUDGET_SPENT,
            f"the limit of epsilon {limit.epsilon:g} for all trainings on the data of "
            f"{self._task.participant} leaves {left:.2f} for this training, which asks "
            f"for {self._budget.epsilon:g}; {lower}ask the owner to raise the limit",
        )

    def _plan_steps(
        self, known: Ledger, batch: int, epochs: float, steps: int | None
    ) -> accounting.NoisePlan:
        """The steps whose noise lets all rounds fit into the budget and into every limit."""
        count = known.count_of(self._task.uid)
        assert count is not None, "the patients are counted first"
        plan = accounting.plan(self._spec, count.patients, batch, epochs, count.noise, steps=steps)
        spent = [*room.list_spent_by_others(known, self._task.uid), count.event]
        needed = (
            accounting.calibrate_noise(
                limit.epsilon, limit.delta, plan.rate, plan.total_steps, spent
            )
            for limit in known.limits_for(self._task.uid)
        )
        return replace(plan, noise=max([plan.noise, *needed]))


class SharedBudget:
    """A participant's privacy budget in one attempt with shared noise; only rank 0 uses it.

    share: from `plan_share`. accepted: (round, attempt) of the last accepted update, or None.
    """

    def __init__(
        self, task: ParticipantTask, share: Share, accepted: tuple[int, int] | None
    ) -> None:
        self._task, self.share, self._accepted = task, share, accepted

    def check(self) -> None:
        """Refuse, before training, an update that `spend` would refuse. It charges nothing.

        Raises DataError (BudgetSpent, BudgetUnusable, LedgerShared, LedgerMissing, LedgerDamaged),
        ContractError (BudgetChanged, NoScratch) and TryAgain.
        """
        with _ledger_errors(self._task):
            known = ledger.read(_require_ledger(self._task))
            self._add_update(known)
            if known.is_new:
                log(f"the privacy ledger in {known.folder} is new; nothing is spent yet")

    def spend(self) -> float:
        """Record one update; return the epsilon that this training has spent if secure aggregation
        holds. Call it once for each draw of noise. Raises what `check` raises."""
        with _ledger_errors(self._task):
            _leave_roster()
        return _charge(self._task, self._add_update)

    def _add_update(self, known: Ledger) -> Ledger:
        _check_history(self._task, self._accepted, known)
        return known.with_shared(ledger_shared.build_update(self._task, self.share))


def _charge(task: ParticipantTask, decide: Callable[[Ledger], Ledger]) -> float:
    """Update the task's ledger, and return the epsilon that its training has spent."""
    assert task.budget is not None, "the caller has a budget"
    with _ledger_errors(task):
        known = ledger.update(_require_ledger(task), decide)
        spent = known.epsilon(float(task.budget["delta"]), task.uid)
    return max(spent, 1e-6)  # a receipt's epsilon must be positive


def announce_charges(task: ParticipantTask) -> None:
    """Tell a site's agent that no step runs uncharged, so that it may report why an attempt failed
    before its first one. Raises TryAgain."""
    if task.budget is not None and task.role is Role.TRAIN and (copy := os.environ.get(LEDGER_ENV)):
        with _ledger_errors(task):
            ledger_files.write_beside(Path(copy), ledger_files.CHARGES_FIRST_FILE, b"")


def _leave_roster() -> None:
    """At a site, put the roster beside the copy of the ledger. The agent checks the share against
    it, and on a cluster may not read the identity. Raises OSError."""
    copy, identity = os.environ.get(LEDGER_ENV), os.environ.get(IDENTITY_ENV)
    if copy and identity:
        ledger_files.write_beside(Path(copy), ROSTER_FILE, Path(identity, ROSTER_FILE).read_bytes())


def _require_ledger(task: ParticipantTask) -> Path:
    folder = _open_ledger()
    if folder is None:
        message = "a privacy budget needs a scratch volume for its ledger"
        raise ContractError("NoScratch", f"{message}; set scratch for {task.participant}")
    return folder


def _check_history(task: ParticipantTask, accepted: tuple[int, int] | None, known: Ledger) -> None:
    """Raises DataError if the privacy ledger lacks the participant's last accepted update."""
    if gaps.is_charged(known.site, task.uid, task.participant):
        message = f"the ledger of {task.participant} was lost, so its whole budget counts as spent"
        raise DataError(BUDGET_SPENT, message)
    if accepted is not None:
        current = gaps.build_current(task, {task.participant: accepted})
        for gap in gaps.find([current], task.participant, known, [known]):
            raise DataError("LedgerMissing", gap.message)


def check_earlier(task: ParticipantTask, root: Path) -> None:
    """Raises DataError (LedgerMissing) if the ledger lacks a training that the model in
    `root` continues. At a site the agent checks that, because only it sees all ledgers."""
    if task.role is not Role.TRAIN or task.budget is None or task.model is None:
        return
    if os.environ.get(LEDGER_ENV) or trial_notes.is_trial():
        return
    schema = publication.read_receipt_checked(root / task.model.path, SCHEMA_FILE)
    with _ledger_errors(task):
        if earlier := read_spending(schema or ""):
            known = ledger.read(_require_ledger(task))
            for gap in gaps.find(earlier, task.participant, known, known.site):
                raise DataError("LedgerMissing", gap.message)


def draw_noise(deviation: float) -> float:
    """Gaussian noise from the operating system's generator."""
    return random.SystemRandom().gauss(0, deviation)


def _epsilon_left(limit: Limit, spent: list[accounting.Event], delta: float) -> float:
    """The largest budget at `delta`, in hundredths, that fits into `limit` after `spent`."""
    try:
        noise = accounting.calibrate_noise(limit.epsilon, limit.delta, 1.0, 1, spent)
    except ValueError:  # no noise is enough
        return 0.0
    return int(accounting.epsilon([(noise, 1.0, 1)], delta) * 100) / 100


def check_limit(task: ParticipantTask) -> None:
    """Refuse a task that works with people's data without a budget if their owner has set a limit.

    If the task may run, record in the ledger, also in a new one, that no epsilon bounds it.
    Raises DataError (BudgetRequired, LedgerDamaged) and TryAgain.
    """
    traits = task.role.traits
    is_covered = runs_local_only() or (task.budget is not None and traits.within_budget)
    if not traits.reads_people or is_covered:
        return
    with _ledger_errors(task):
        folder = _open_ledger()
        if folder is None:
            return
        known = ledger.read(folder)
        if not known.allows_unbounded(task.uid):
            raise DataError(
                "BudgetRequired",
                f"the data owner of {task.participant} has set a privacy limit, but the "
                f"task to {task.role} has no budget; the owner can allow it with `fedtrain privacy "
                f"allow {task.uid} --folder {folder}`",
            )
        if any(one.uid == task.uid and one.training for one in known.unbounded):
            return
        try:
            ledger.update(folder, lambda now: now.with_unbounded(task.uid, training=task.training))
        except OSError as error:
            # A plain training needs no writable scratch, unless that already holds a ledger.
            if is_disk_full(error) or known.owner_limits or not known.is_new:
                raise
            log(f"cannot start a privacy ledger, so none lists this training: {error}")


def has_trained(task: ParticipantTask) -> bool:
    """Whether the participant's ledger has an update of this training. Raises as `plan` does."""
    with _ledger_errors(task):
        return any(one.uid == task.uid for one in ledger.read(_require_ledger(task)).updates)


def _open_ledger() -> Path | None:
    """The folder of the participant's ledger, or None if it has none. A site's ledger first gets
    what earlier versions left on the scratch volume."""
    scratch, own = os.environ.get(SCRATCH_ENV), os.environ.get(LEDGER_ENV)
    if scratch and own:
        ledger.import_entries(Path(scratch), Path(own))
    folder = own or scratch
    return Path(folder) if folder else None


@contextlib.contextmanager
def _ledger_errors(task: ParticipantTask) -> Iterator[None]:
    try:
        yield
    except ledger.BudgetSpentError as error:
        message = f"one more round would take {task.participant} to {error}"
        raise DataError(BUDGET_SPENT, message) from error
    except ledger.SharedNoiseError as error:
        raise DataError(error.reason, str(error)) from error
    except ledger.BudgetChangedError as error:
        raise ContractError("BudgetChanged", f"rnd.private: {error}") from error
    except ledger.LedgerError as error:
        raise DataError("LedgerDamaged", str(error)) from error
    except ValueError as error:
        raise DataError("BudgetUnusable", f"rnd.private: {error}") from error
    except OSError as error:
        reason = "ScratchFull" if is_disk_full(error) else "LedgerFailed"
        raise TryAgain(reason, f"the privacy ledger: {error}") from error


def check_task(task: ParticipantTask, *, arrays: bool, sharded: bool, personal: bool) -> None:
    """Raises ContractError (BudgetUnsupported) if a privacy budget does not cover the task.

    arrays: whether the script's model is a mapping of numpy arrays. sharded: whether each rank
    holds a part of the model. personal: whether the script has a personal model.
    """
    if task.budget is None:
        return
    traits = strategy_info(task.strategy)
    refused = {
        f"the task to {task.role}, which publishes metrics without noise": (
            task.role.traits.reads_people and not task.role.traits.within_budget
        ),
        f"the task to {task.role} in a resident process, or without fedtrain.launch": is_local_only(
            task
        ),
        "a model of numpy arrays; use a torch module": arrays,
        "a sharded model; use the plain module on each rank": sharded,
        "a personal model; remove personal= and spec.personalization": personal
        or task.pull is not None,
        f"{task.strategy}, which needs the steps of each participant": traits.counts_steps,
    }
    for what, found in refused.items():
        if found:
            raise ContractError("BudgetUnsupported", f"a privacy budget does not work with {what}")
