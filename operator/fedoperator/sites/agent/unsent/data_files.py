"""Compares a recipe's data files with those that a worker's tasks have started on.

A new file is no change: unsent work then holds nothing that the owner has taken back, and a folder
that keeps growing would otherwise never send a result.
"""

import json
import os
import time
from dataclasses import dataclass, field
from pathlib import Path

from fedoperator.api.consent_status import RequestContext
from fedoperator.api.recipe_command import RecipeCommand
from fedoperator.common import files
from fedoperator.sites.agent.unsent import origins
from fedoperator.sites.agent.unsent.origins import Worker
from fedoperator.sites.records.consent.coverage import Consent
from fedtrain.contract import DATA_ENV, Role

_TRAINING, _TESTS = "files", "test-files"
_Digests = dict[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Scan:
    """`added` has the digests of new files by kind, and `ended_at` is in monotonic seconds."""

    has_changed: bool = False
    added: dict[str, _Digests] = field(default_factory=dict)
    ended_at: float = field(default_factory=time.monotonic)


def find_folder(consent: Consent) -> Path | None:
    """The data folder of a site without Kubernetes, as the consent's command sees it."""
    allow, context = consent.spec.allow, consent.status.context or RequestContext()
    variables = {**os.environ, **(allow.env if allow else {}), **consent.spec.give.env}
    named = variables.get(DATA_ENV)
    return Path(context.scripts_folder or "", named) if named else None


def scan(root: Path, worker: Worker, folder: Path, command: RecipeCommand, role: Role) -> Scan:
    """Hash what has been touched, which may take long. Raises OSError if a known file is out of
    reach."""
    # These load numpy, which other agents can do without.
    from fedtrain.recipes.data.file_digests import HashedFiles, hash_files
    from fedtrain.recipes.data.files import list_readable

    tests = list_readable(folder, command.list_values(f"--{_TESTS}"))
    training = list_readable(folder, command.list_values(f"--{_TRAINING}")) - tests
    added = {}
    for kind, names in ((_TRAINING, training), (_TESTS, tests)):
        known, notes = _read(root, worker, kind), origins.locate(root, worker, f"{kind}-notes")
        is_used = kind == _TRAINING or role is not Role.TRAIN
        if is_used and HashedFiles(folder, known, notes).have_changed():
            return Scan(has_changed=True)
        if names - known.keys():
            added[kind] = hash_files(folder, sorted(names), notes)
    return Scan(added=added)


def record(root: Path, worker: Worker, found: Scan) -> None:
    """Raises OSError."""
    for kind, digests in found.added.items():
        text = json.dumps(digests | _read(root, worker, kind))
        files.write_atomic(origins.locate(root, worker, kind), text, durable=True)


def read_tested(root: Path, worker: Worker) -> _Digests:
    """The recorded digests of the files that hold the test records. Raises OSError."""
    return _read(root, worker, _TESTS) or _read(root, worker, _TRAINING)


def forget(root: Path, worker: Worker) -> None:
    """Call this once the worker's work is discarded. Raises OSError."""
    for kind in (_TRAINING, _TESTS):
        for suffix in (kind, f"{kind}-notes"):
            origins.locate(root, worker, suffix).unlink(missing_ok=True)


def _read(root: Path, worker: Worker, kind: str) -> _Digests:
    path = origins.locate(root, worker, kind)
    try:
        return dict(json.loads(path.read_bytes()))
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError) as error:
        raise OSError(f"{path} is damaged; withdraw the consent, and give it again") from error
