"""Lets the private tasks of an account's memberships take turns, since each sees only a copy.

All functions need the account's lock, and raise OSError.
"""

import time
from pathlib import Path

from fedoperator.rounds.observed import WorkloadStatus
from fedoperator.runtime import processes, status_file
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.ledger import task_records
from fedoperator.sites.records.ledger.task_records import TaskRecord

_FOLDER = "turns"
_TICKET_SECONDS = 5.0
"""How long a ticket counts. A waiting agent renews it every second."""


def list_spending(root: Path) -> list[TaskRecord]:
    """The tasks of a membership whose charges may be only in their copies."""
    return [one for one in task_records.read_all(root) if one.has_budget and not one.reason]


def end_processes(folder: RunDir) -> dict[str, WorkloadStatus]:
    """Kill what a dead agent has left running, and return the outcomes that it has recorded."""
    processes.kill(marker := str(folder.children))
    if processes.find_marked(marker):
        raise OSError(f"the processes of {folder.root} do not end")
    found = (status_file.read(path.name, folder) for path in folder.children.iterdir())
    return {status.name: status for status in found if status is not None}


def find_earlier(root: Path) -> str | None:
    """Take or renew a ticket, and return a membership that has waited longer, if there is one."""
    folder = root.parent / _FOLDER
    folder.mkdir(exist_ok=True)
    tickets = []
    for path in sorted(folder.iterdir()):
        if abs(time.time() - path.stat().st_mtime) > _TICKET_SECONDS:
            path.unlink()
        else:
            tickets.append(path)
    own = next((path for path in tickets if _name_holder(path) == root.name), None)
    own = own or folder / f"{time.time_ns():020}.{root.name}"
    own.touch()
    first = min([*tickets, own])
    return None if first == own else _name_holder(first)


def return_ticket(root: Path) -> None:
    for path in (root.parent / _FOLDER).glob(f"*.{root.name}"):
        path.unlink()


def _name_holder(ticket: Path) -> str:
    return ticket.name.partition(".")[2]
