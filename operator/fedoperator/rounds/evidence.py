"""Reads the results of pods into a round's record, before `decide` applies any other rule. An
update that a participant has reported therefore counts, even if no operator ran until after the
deadline."""

import re
from collections.abc import Mapping
from dataclasses import replace

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import Assignment, Record, RoundStatus
from fedoperator.api.training import Training
from fedoperator.rounds import budget, openings, results, retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import OVERDUE, ChildState, Failure, Identity, Trouble
from fedoperator.rounds.workloads import workload_name
from fedtrain import contract
from fedtrain.contract import Role


def harvested(context: Context, record: Record) -> Record:
    """Add to a round's record the state of every Job, and the result of every finished Job."""
    number = record.spec.round
    status = record.status.with_work(lambda role, a: _settled(context, role, number, a))
    if status.phase == "Gathering":
        status = openings.gathered(context, number, status)
    elif status.phase == "Opening":
        status = openings.opened(context, number, status)
    elif status.phase == "Aggregating":
        status = _with_verdicts(context, number, status)
    return record if status is record.status else record.model_copy(update={"status": status})


def explained(context: Context, record: Record) -> Record:
    """Add to each new task of a round the reason why the task has no pods yet."""

    def change(role: Role, task: Assignment) -> Assignment:
        identity = Identity(role, record.spec.round, task.name, task.attempt)
        known = not task.is_live or identity in context.children
        return task if known else _unmade(context, identity, task)

    return record.model_copy(update={"status": record.status.with_work(change)})


def _unmade(context: Context, identity: Identity, task: Assignment) -> Assignment:
    name = workload_name(context.training.name, identity)
    trouble = context.trouble_of(name, task.name)
    return task if trouble is None else _waiting(_started_anew(task), trouble)


_MEASURES = frozenset({Role.EVALUATE, Role.PERSONALIZE, Role.ALONE})
_NEEDS_RESULT = frozenset({Role.INIT, Role.GATHER, Role.AGGREGATE}) | _MEASURES
"""Roles of tasks whose result is only in the pod's termination message; training tasks also write
files."""


def _settled(context: Context, role: Role, number: int, assignment: Assignment) -> Assignment:
    if assignment.state not in ("Invited", "Running", "Suspended"):
        return assignment
    retries = context.training.spec.retries
    identity = Identity(role, number, assignment.name, assignment.attempt)
    child = context.children.get(identity)
    if child is None:
        return _unmade(context, identity, assignment)
    if child.state is ChildState.SUCCEEDED:
        result = child.result or {}
        useless = role not in _MEASURES and results.digest(result) is None
        if role in _NEEDS_RESULT and (not result or useless):
            lost = child.trouble or Trouble(
                reason="ResultLost", message="the pod's result was lost; tried again"
            )
            # An evaluator that never reports a result must not delay the training for ever.
            cost = Failure.COUNTED if role in _MEASURES else Failure.FREE
            return retry.after_failure(assignment, role, cost, lost, retries, context.now)
        given = budget.of_task(context.training.spec, role, assignment.name)
        if given is not None and role is Role.EVALUATE:
            result = {}  # it has no numbers that the budget covers
        return results.reported(assignment, result, given if role is Role.TRAIN else None)
    if child.state is ChildState.FAILED:
        failure = child.failure or Failure.COUNTED
        trouble = child.trouble or Trouble(reason="Failed", message="")
        if budget.says_spent(context.training.spec, role, failure, trouble):
            return budget.dropped(context.training.spec, assignment, trouble)
        if assignment.name and context.training.spec.site_of(assignment.name) is None:
            trouble = _explained(context.training, trouble)
        return retry.after_failure(assignment, role, failure, trouble, retries, context.now)
    if assignment.state == "Suspended":
        return assignment
    if child.queued:
        # If a queue (Kueue) evicts the pods of an attempt, the attempt starts again with its full
        # deadline.
        trouble = child.trouble or Trouble(reason="Queued", message="")
        return _waiting(_started_anew(assignment), trouble)
    if child.state is ChildState.READY:
        running = assignment.state == "Running"
        since = context.since(assignment.started_at if running else None)
        return assignment.becomes("Running", started_at=since)
    if assignment.started_at is not None and child.created_at - assignment.started_at > OVERDUE:
        # If a Job was created more than OVERDUE after the start of its attempt, the Job replaces a
        # deleted one. The clocks of the operator and of the cluster may differ by less than
        # OVERDUE.
        assignment = _started_anew(assignment)
    return _waiting(assignment, child.trouble or Trouble(reason="", message=""))


def _started_anew(assignment: Assignment) -> Assignment:
    """The task after its pods were replaced: Invited again, with a deadline that starts when the
    new pods run."""
    running = assignment.state == "Running"
    return assignment.becomes("Invited", started_at=None) if running else assignment


def _waiting(assignment: Assignment, trouble: Trouble) -> Assignment:
    """Add to a task the reason why its pods are not ready, and keep the task's deadline."""
    if not assignment.is_live:
        return assignment
    return assignment.becomes(assignment.state, trouble.reason, trouble.message)


def _with_verdicts(context: Context, number: int, status: RoundStatus) -> RoundStatus:
    """The round's status after its aggregation: Published, or back in the phase Training if too
    many updates were rejected."""
    aggregation = status.aggregation
    assert aggregation is not None, "asked only while aggregating"
    child = context.children.get(Identity(Role.AGGREGATE, number, "", aggregation.attempt))
    result = (child.result if child is not None else None) or {}
    short = aggregation.state == "Retrying" and aggregation.failure == Failure.VERDICTS
    if short and context.training.spec.key_holders:
        return openings.unusable(status, result)
    rejected = results.rejections(status.candidates, result)
    if short and rejected:
        participants = [results.judged(p, rejected) for p in status.participants]
        return status.model_copy(update={"phase": "Training", "participants": participants})
    if aggregation.state != "Reported":
        return status
    folder = contract.global_folder(number, aggregation.attempt)
    file = contract.MODEL_INDEX_FILE if child is not None and child.nodes > 1 else None
    before = context.training.status.global_model
    model = global_model(
        context.training,
        number,
        folder,
        aggregation.digest,
        file=file,
        base_model=None if before is None else before.base_model,
    )
    spec, measured = context.training.spec, results.measured(result)
    if spec.key_holders:
        measured = results.measure_sealed(spec, result, len(status.candidates))
    return status.model_copy(
        update={
            "phase": "Published",
            "published_at": context.now,
            "participants": _weighted(context.training, status, rejected, result),
            "global_model": model,
            "measured": measured,
        }
    )


def _weighted(
    training: Training,
    status: RoundStatus,
    rejected: Mapping[str, Trouble],
    result: Mapping[str, object],
) -> list[Assignment]:
    """The participants after the aggregation; each accepted participant has its weight n_k/n."""
    candidates = {c.name for c in status.candidates}
    by, maximum = training.spec.weight.by, training.spec.weight.max
    settled = []
    for p in status.participants:
        if p.name in candidates and p.state == "Reported":
            p = results.judged(results.filled(p, result, training.spec.budget), rejected)
            if p.state == "Reported":
                p = p.model_copy(update={"state": "Accepted"})
        settled.append(p)
    weights = {
        p.name: contract.weight_of(p.samples or 0, by, maximum)
        for p in settled
        if p.state == "Accepted"
    }
    total = sum(weights.values())
    # The aggregation's result lists norms and cosines in order of the participants' names.
    accepted = sorted((p for p in settled if p.state == "Accepted"), key=lambda p: p.name)
    compared = {p.name: p for p in results.compared(accepted, result)}
    settled = [compared.get(p.name, p) for p in settled]
    return [
        p.model_copy(update={"weight": weights[p.name] / total})
        if p.name in weights and total
        else p
        for p in settled
    ]


def global_model(
    training: Training,
    number: int,
    folder: str,
    digest: str | None,
    *,
    file: str | None = None,
    base_model: str | None = None,
) -> GlobalModel:
    """The global model in `folder`. file: the model's index, if the model has several files.
    base_model: the digest of the frozen base model."""
    assert digest is not None, "a result without a digest was no success"
    root = contract.training_folder(training.name, training.uid)
    path = f"{root}/{folder}/{file or contract.MODEL_FILE}"
    return GlobalModel(round=number, path=path, digest=digest, base_model=base_model)


_OF_THE_NETWORK = re.compile(
    "timed out|timeout|connection|unreachable|resolv|getaddrinfo|name or service", re.IGNORECASE
)


def _explained(training: Training, trouble: Trouble) -> Trouble:
    """Add a remedy to the message of a `Trouble` that NetworkPolicies may have caused."""
    if training.spec.network.policy == "None" or not _OF_THE_NETWORK.search(trouble.message):
        return trouble
    remedy = "its pods reach only each other and DNS: spec.network.egress allows more"
    return replace(trouble, message=f"{trouble.message} ({remedy})")
