"""Decides which private training tasks may run side by side without exceeding the site's limit.

Each task charges its own copy of the ledger, so it cannot see what the others spend meanwhile.
Tasks that charge the same part of the ledger therefore take turns. For any other task, the agent
first enters the running rounds into its copy at their full cost, so that it leaves room for them.
"""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from fedoperator.sites.records.ledger.task_records import TaskRecord
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger
from fedtrain.privacy.ledger import ids as ledger_ids


def foresee_round(task: TaskRecord, seen: Ledger) -> Ledger | None:
    """The most that a task adds to its part, or None until `seen` has a round of its training."""
    at, new = (task.round, task.attempt), ledger_ids.draw_id()
    lines = [replace(ledger_ids.repeat(one, *at), id=new) for one in seen.lines_of(task.uid)[:1]]
    shared = [ledger_ids.repeat(one, *at) for one in seen.shared_of(task.uid)[:1]]
    if not lines and not shared:
        return None
    return Ledger(folder=seen.folder, lines=(*lines,), shared=(*shared,), counts=seen.counts)


def has_room(task: TaskRecord, known: Ledger, running: Mapping[str, Ledger]) -> bool:
    """Whether a task's round fits beside those `running` in other parts. Otherwise it should wait
    for what they really spend, because BudgetSpent would end its training."""
    parts = {one.folder.name: one for one in known.others if one.folder.name in running}
    rounds = (parts.get(name, one).with_charges(one) for name, one in running.items())
    rest = (one for one in known.others if one not in parts.values())
    own = known.with_charges(foresee_round(task, known) or known)
    try:
        replace(own, others=(*rest, *rounds)).check_limits(task.uid)
    except ledger.BudgetSpentError:
        return False
    return True


def reserve(copy: Path, running: Ledger) -> None:
    """Add a running round to its part in another task's copy. Raises LedgerError and OSError."""
    ledger.update(copy, lambda known: known.with_charges(running))
