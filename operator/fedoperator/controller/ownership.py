"""Decides which operator runs a training that several of them watch.

Each installation has its own lease, so the lease cannot decide that. Instead, an operator writes
its name into every status, and the first write wins. An annotation hands the training over.
"""

from fedoperator.resources.metadata import View
from fedoperator.rounds.plan import Event

ANNOTATION = "fedtrain.dev/operator"


def get_owner(training: View) -> str | None:
    """The operator that has last written the status."""
    owner: str | None = (training.get("status") or {}).get("operator")
    return owner


def get_requested(training: View) -> str | None:
    """The operator that the annotation names."""
    requested: str | None = (training["metadata"].get("annotations") or {}).get(ANNOTATION)
    return requested or None


def may_reconcile(training: View, operator: str) -> bool:
    """Whether the operator of this name runs the training. The owner continues until another one
    has really taken over, so a misspelled annotation stops no training that is running."""
    owner, requested = get_owner(training), get_requested(training)
    if owner is None and requested is None:
        return True
    return operator in (owner, requested)


def build_warning(training: View, operator: str) -> Event:
    """The event with which an operator says that it leaves a training to another one."""
    meta, other = training["metadata"], get_owner(training) or get_requested(training)
    command = f"kubectl annotate fedt {meta['name']} -n {meta['namespace']} --overwrite"
    message = (
        f"the operator {operator} leaves this training to {other}; if that one is gone, hand the "
        f"training over with `{command} {ANNOTATION}={operator}`"
    )
    return Event(reason="OtherOperator", message=message, warning=True)
