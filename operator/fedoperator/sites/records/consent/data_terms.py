"""The terms of a consent that choose or read data, to which a site's unsent work belongs."""

import hashlib
import json
from dataclasses import dataclass

from fedoperator.api.consent import ConsentSpec
from fedtrain.contract import CONFIRM_UNIT_ENV

_OTHER_SETTINGS = {"trainer", "identity", "base", "baseFolder"}
"""The fields of spec.give that say nothing about the data. A new field counts unless it is here."""

_REMEDIES = {CONFIRM_UNIT_ENV, "MISSING_STATE"}
"""Variables that fedtrain's own errors ask for. A script may find its data by any other."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Revision:
    """What shows that a consent was withdrawn or changed, even if it reads as before again.

    Args:
        changes: How often fedtrain's commands have given, changed or withdrawn its data terms.
        uid: On a cluster, that of the object, which a deletion changes.
        other_edits: On a cluster, how often anything else has written its spec, such as kubectl.
        inherited: Without Kubernetes, the agent's own data folder, unless the consent names one.
    """

    changes: int = 0
    uid: str = ""
    other_edits: int = 0
    inherited: str = ""


def select(spec: ConsentSpec) -> dict[str, object] | None:
    """The data terms by their paths in the spec, or None if it allows nothing."""
    if (allow := spec.allow) is None:
        return None
    give = spec.give.model_dump(mode="json", by_alias=True, exclude_defaults=True)
    terms = {f"give.{name}": value for name, value in give.items() if name not in _OTHER_SETTINGS}
    for path, variables in (("give.env", spec.give.env), ("allow.env", allow.env)):
        terms[path] = {name: value for name, value in variables.items() if name not in _REMEDIES}
    return terms | {
        "allow.training": allow.training,
        "allow.command": allow.command,
        "allow.scripts": allow.scripts or {},  # they open the files, and say who is one person
        "allow.args": [word for word in allow.args if not word.startswith("--micro-batch-size=")],
        "shown.restore": spec.shown and spec.shown.restore,  # a backup may predate a withdrawal
    }


def is_term(path: str) -> bool:
    """Whether `select` reads a field that the audit log lists as changed."""
    part, _, name = path.partition(".")
    if part == "give":
        return name not in _OTHER_SETTINGS
    return path in ("allow.command", "allow.args", "allow.env", "allow.scripts", "shown.restore")


def have_changed(old: ConsentSpec, new: ConsentSpec) -> bool:
    return select(old) != select(new)


def compute_fingerprint(spec: ConsentSpec, revision: Revision) -> str:
    """Equal fingerprints mean the same data. One could confirm a guess, so it stays at the site."""
    parts = [select(spec), revision.changes, revision.uid, revision.inherited]
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()


def fingerprint_records(spec: ConsentSpec, digests: dict[str, str]) -> str:
    """Identifies the records in files with these digests, also across a withdrawal or restore."""
    ignored = ("shown.restore", "give.ledger")
    terms = {path: value for path, value in (select(spec) or {}).items() if path not in ignored}
    return hashlib.sha256(json.dumps([terms, digests], sort_keys=True).encode()).hexdigest()
