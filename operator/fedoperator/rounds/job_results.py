"""Reads the results of pods into a round's record, before `decide` applies any other rule. An
update that a participant has reported therefore counts, even if no operator ran until after the
deadline."""

import re
from collections.abc import Mapping
from dataclasses import replace

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound, RoundStatus, TaskStatus
from fedoperator.api.training import Training
from fedoperator.rounds import privacy_budget, result_parsing, retry, secagg
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import STARTUP_GRACE, AttemptKey, Failure, Problem, WorkloadState
from fedoperator.rounds.workloads import workload_name
from fedtrain import contract
from fedtrain.contract import Role


def collect(context: Context, rnd: FederatedRound) -> FederatedRound:
    """Add to a round's record the state of every Job, and the result of every finished Job."""
    number = rnd.spec.round
    status = rnd.status.map_tasks(lambda role, a: _update_task(context, role, number, a))
    if status.phase == "Gathering":
        status = secagg.apply_gathering(context, number, status)
    elif status.phase == "Opening":
        status = secagg.apply_refusals(context, number, status)
    elif status.phase == "Aggregating":
        status = _apply_aggregation(context, number, status)
    return rnd if status is rnd.status else rnd.model_copy(update={"status": status})


def explain_pending(context: Context, rnd: FederatedRound) -> FederatedRound:
    """Add to each new task of a round the reason why the task has no pods yet."""

    def change(role: Role, task: TaskStatus) -> TaskStatus:
        key = AttemptKey(role, rnd.spec.round, task.name, task.attempt)
        known = not task.is_live or key in context.workloads
        return task if known else _explain_missing_job(context, key, task)

    return rnd.model_copy(update={"status": rnd.status.map_tasks(change)})


def _explain_missing_job(context: Context, key: AttemptKey, task: TaskStatus) -> TaskStatus:
    name = workload_name(context.training.name, key)
    problem = context.find_problem(name, task.name)
    return task if problem is None else _mark_waiting(_restart_deadline(task), problem)


_MEASURING_ROLES = frozenset({Role.EVALUATE, Role.PERSONALIZE, Role.ALONE})
_NEEDS_RESULT = frozenset({Role.INIT, Role.GATHER, Role.AGGREGATE}) | _MEASURING_ROLES
"""Roles of tasks whose result is only in the pod's termination message; training tasks also write
files."""


def _update_task(context: Context, role: Role, number: int, task: TaskStatus) -> TaskStatus:
    if task.state not in ("Invited", "Running", "Suspended"):
        return task
    retries = context.training.spec.retries
    key = AttemptKey(role, number, task.name, task.attempt)
    job = context.workloads.get(key)
    if job is None:
        return _explain_missing_job(context, key, task)
    if job.state is WorkloadState.SUCCEEDED:
        result = job.result or {}
        useless = role not in _MEASURING_ROLES and result_parsing.parse_digest(result) is None
        if role in _NEEDS_RESULT and (not result or useless):
            lost = job.problem or Problem(
                reason="ResultLost", message="the pod's result was lost; tried again"
            )
            # An evaluator that never reports a result must not delay the training for ever.
            cost = Failure.COUNTED if role in _MEASURING_ROLES else Failure.FREE
            return retry.record_failure(task, role, cost, lost, retries, context.now)
        given = privacy_budget.task_budget(context.training.spec, role, task.name)
        if given is not None and role is Role.EVALUATE:
            result = {}  # it has no numbers that the budget covers
        return result_parsing.mark_reported(task, result, given if role is Role.TRAIN else None)
    if job.state is WorkloadState.FAILED:
        failure = job.failure or Failure.COUNTED
        problem = job.problem or Problem(reason="Failed", message="")
        if privacy_budget.is_spent_failure(context.training.spec, role, failure, problem):
            return privacy_budget.drop_task(context.training.spec, task, problem)
        if task.name and context.training.spec.site_for(task.name) is None:
            problem = _add_network_hint(context.training, problem)
        return retry.record_failure(task, role, failure, problem, retries, context.now)
    if task.state == "Suspended":
        return task
    if job.queued:
        # If a queue (Kueue) evicts the pods of an attempt, the attempt starts again with its full
        # deadline.
        problem = job.problem or Problem(reason="Queued", message="")
        return _mark_waiting(_restart_deadline(task), problem)
    if job.state is WorkloadState.READY:
        running = task.state == "Running"
        since = context.clamp(task.started_at if running else None)
        return task.with_state("Running", started_at=since)
    if task.started_at is not None and job.created_at - task.started_at > STARTUP_GRACE:
        # If a Job was created more than OVERDUE after the start of its attempt, the Job replaces a
        # deleted one. The clocks of the operator and of the cluster may differ by less than
        # OVERDUE.
        task = _restart_deadline(task)
    return _mark_waiting(task, job.problem or Problem(reason="", message=""))


def _restart_deadline(task: TaskStatus) -> TaskStatus:
    """The task after its pods were replaced: Invited again, with a deadline that starts when the
    new pods run."""
    running = task.state == "Running"
    return task.with_state("Invited", started_at=None) if running else task


def _mark_waiting(task: TaskStatus, problem: Problem) -> TaskStatus:
    """Add to a task the reason why its pods are not ready, and keep the task's deadline."""
    if not task.is_live:
        return task
    return task.with_state(task.state, problem.reason, problem.message)


def _apply_aggregation(context: Context, number: int, status: RoundStatus) -> RoundStatus:
    """The round's status after its aggregation: Published, or back in the phase Training if too
    many updates were rejected."""
    aggregation = status.aggregation
    assert aggregation is not None, "asked only while aggregating"
    job = context.workloads.get(AttemptKey(Role.AGGREGATE, number, "", aggregation.attempt))
    result = (job.result if job is not None else None) or {}
    short = aggregation.state == "Retrying" and aggregation.failure == Failure.VERDICTS
    if short and context.training.spec.key_holders:
        return secagg.reject_openings(status, result)
    rejected = result_parsing.parse_rejections(status.candidates, result)
    if short and rejected:
        participants = [result_parsing.apply_rejection(p, rejected) for p in status.participants]
        return status.model_copy(update={"phase": "Training", "participants": participants})
    if aggregation.state != "Reported":
        return status
    folder = contract.global_folder(number, aggregation.attempt)
    file = contract.MODEL_INDEX_FILE if job is not None and job.nodes > 1 else None
    before = context.training.status.global_model
    model = build_global_model(
        context.training,
        number,
        folder,
        aggregation.digest,
        file=file,
        base_model=None if before is None else before.base_model,
    )
    spec, measured = context.training.spec, result_parsing.parse_stats(result)
    if spec.key_holders:
        measured = result_parsing.parse_sealed_stats(spec, result, len(status.candidates))
    return status.model_copy(
        update={
            "phase": "Published",
            "published_at": context.now,
            "participants": _accept_updates(context.training, status, rejected, result),
            "global_model": model,
            "measured": measured,
        }
    )


def _accept_updates(
    training: Training,
    status: RoundStatus,
    rejected: Mapping[str, Problem],
    result: Mapping[str, object],
) -> list[TaskStatus]:
    """The participants after the aggregation; each accepted participant has its weight n_k/n."""
    candidates = {c.name for c in status.candidates}
    by, maximum = training.spec.weight.by, training.spec.weight.max
    settled = []
    for p in status.participants:
        if p.name in candidates and p.state == "Reported":
            p = result_parsing.apply_rejection(
                result_parsing.fill_from_receipt(p, result, training.spec.budget), rejected
            )
            if p.state == "Reported":
                p = p.model_copy(update={"state": "Accepted"})
        settled.append(p)
    weights = {
        p.name: contract.compute_weight(p.samples or 0, by, maximum)
        for p in settled
        if p.state == "Accepted"
    }
    total = sum(weights.values())
    # The aggregation's result lists norms and cosines in order of the participants' names.
    accepted = sorted((p for p in settled if p.state == "Accepted"), key=lambda p: p.name)
    compared = {p.name: p for p in result_parsing.add_norms(accepted, result)}
    settled = [compared.get(p.name, p) for p in settled]
    return [
        p.model_copy(update={"weight": weights[p.name] / total})
        if p.name in weights and total
        else p
        for p in settled
    ]


def build_global_model(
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


_NETWORK_ERROR = re.compile(
    "timed out|timeout|connection|unreachable|resolv|getaddrinfo|name or service", re.IGNORECASE
)


def _add_network_hint(training: Training, problem: Problem) -> Problem:
    """Add a remedy to the message of a `Problem` that NetworkPolicies may have caused."""
    if training.spec.network.policy == "None" or not _NETWORK_ERROR.search(problem.message):
        return problem
    remedy = "its pods reach only each other and DNS: spec.network.egress allows more"
    return replace(problem, message=f"{problem.message} ({remedy})")
