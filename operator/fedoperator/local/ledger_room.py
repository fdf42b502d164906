"""Stops a new local run for which an owner's privacy limit has no room."""

import shlex
from collections.abc import Iterable
from pathlib import Path

from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import join_first
from fedoperator.rounds.jobs.building import budget_settings
from fedoperator.runtime import scratch
from fedoperator.runtime.local_commands import Machine
from fedtrain.common import file_status
from fedtrain.privacy import ledger
from fedtrain.privacy.accounting import shares
from fedtrain.privacy.ledger import room
from fedtrain.privacy.ledger.shared import find_exceeded

LIMIT_PATH = f"{ledger.FOLDER}/{ledger.LIMIT_FILE}"


def check(training: Training, spec: TrainingSpec, machine: Machine) -> None:
    """Raises UsageError if an owner's limit has no room for the training."""
    full, totals = [], []
    for party in () if spec.only_evaluates else spec.participants:
        own = scratch.locate(machine.folder, party.name, party.scratch, machine.claims)
        try:
            if not has_limit(own):
                continue
            known = ledger.read(own)
            limit = _find_full_limit(training, known)
        except (ledger.LedgerError, ValueError, OSError) as error:
            raise UsageError(f"privacy: the limit of {party.name} is unusable: {error}") from error
        if limit is not None:
            spent = ledger.format_epsilon(known.epsilon(limit.delta))
            totals.append(f"{party.name} has spent {spent} of {limit.epsilon:g}")
            full.append(own)
    if full:
        problem = (
            "spec.privacy.budget: the limit for all trainings on the same data has no room for "
            f"this one ({join_first(totals, 5)}); lower its epsilon, or have the owner raise the "
            "limit"
        )
        raise ask_for_limits(problem, full)


def has_limit(folder: Path) -> bool:
    """Whether the owner has set a limit in this scratch. Raises OSError."""
    return file_status.exists(folder / LIMIT_PATH)


def _find_full_limit(training: Training, known: ledger.Ledger) -> ledger.Limit | None:
    """Raises ValueError if no noise suits the budget."""
    spec, budget = training.spec, budget_settings(training.spec)
    assert budget is not None
    if not spec.shares_noise:
        wanted = ledger.Limit(epsilon=budget["epsilon"], delta=budget["delta"])
        return room.find_full_limit(known, training.uid, wanted)
    share = shares.compute_share(budget, spec.sample_rate, minimum=2, colluders=1)  # as any roster
    spent = room.list_spent_by_others(known, training.uid)
    planned = (share.noise, share.rate, budget["rounds"])
    return find_exceeded([*spent, planned], known.limits_for(training.uid))


def ask_for_limits(problem: str, folders: Iterable[Path]) -> UsageError:
    """The training would otherwise fail with BudgetSpent, and use up its --out."""
    lines = [f"{problem}, and rerun the same command:"]
    for folder in folders:
        lines.append(f"  fedtrain privacy limit EPSILON --folder {shlex.quote(str(folder))}")
    return UsageError("\n".join(lines))
