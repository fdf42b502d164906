"""Tells the owner how the site stands in each training, from what the agent has seen anyway."""

from collections.abc import Iterator
from datetime import datetime

from fedoperator.api import reasons
from fedoperator.api.consent_status import SiteActivity
from fedoperator.common.formatting import truncate
from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import Progress
from fedoperator.rounds.observed import SITE_AWAY, Problem
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.steps import UPLOADED
from fedoperator.sites.agent.unsent import data_files
from fedoperator.sites.records.activity_file import WHOLE_SITE
from fedoperator.sites.records.consent.coverage import consent_name
from fedoperator.verdicts import attendance
from fedtrain.contract import BUDGET_SPENT, Role


def track_updates(agent: Agent) -> None:
    """Note why each listed update would be missing if its round ended now."""
    offers = [(task.offer, task) for task in (agent.tasks or {}).values() if task.offer]
    for offer, task in sorted(offers, key=lambda pair: pair[0].task.attempt):
        if offer.task.role is not Role.TRAIN:
            continue
        undelivered = agent.undelivered.setdefault((offer.task.uid, consent_name(offer)), {})
        if reason := _explain(agent, task, agent.records[offer.id].reported or Progress()):
            undelivered[offer.task.round] = reason
        else:
            undelivered.pop(offer.task.round, None)


def _explain(agent: Agent, task: OfferedTask, report: Progress) -> str:
    if task.state == "Succeeded" or report == UPLOADED:
        return ""
    if task.is_finished or report.state == "Failed":
        return report.reason or "Failed"
    return attendance.name_late(SITE_AWAY if agent.is_cut_off else report.reason)


def describe(agent: Agent, now: datetime) -> Iterator[tuple[str, SiteActivity]]:
    """The consents about which there is something to say, by name. Raises ClusterError."""
    if agent.is_cut_off:
        yield WHOLE_SITE, SiteActivity(updated_at=now, lacks="Gateway")
    problems = find_problems(agent)
    for name, consent in agent.consents.read_all().items():
        if consent is None or consent.spec.allow is None:
            continue
        uid = consent.spec.allow.training
        shown = SiteActivity(updated_at=now, problem=problems.get(name))
        notice = (agent.trainings or {}).get(uid)
        is_under_way = agent.is_local and notice is not None and not notice.is_finished
        if is_under_way and (missing := data_files.check_folder(consent)):
            shown = shown.replace(problem=_describe(missing))
        is_offered = any(offer.task.uid == uid for offer in agent.list_open_offers())
        if agent.is_cut_off:
            shown = shown.replace(lacks="Gateway")
        elif agent.has_all_notices and notice is None and not is_offered:
            shown = shown.replace(lacks="Training")
        for number, reason in sorted(agent.undelivered.get((uid, name), {}).items()):
            if notice is not None and (number < notice.round or reason == BUDGET_SPENT):
                shown = shown.replace(missed_round=number, missed_reason=reason)
        if shown.lacks or shown.missed_round or shown.problem:
            yield name, shown


def find_problems(agent: Agent) -> dict[str, str]:
    """Why open tasks are held up, by the names of their consents."""
    started, found = agent.runner.statuses(), {}
    for offer in agent.list_open_offers():
        record, workload = agent.records[offer.id], started.get(offer.id)
        problem = record.problem or record.unrecorded
        if problem is None and workload is not None and not workload.finished:
            problem = workload.problem
        if problem is not None and not reasons.has_trait(problem.reason, reasons.Trait.PASSES):
            found[consent_name(offer)] = _describe(problem)
    return found


def _describe(problem: Problem) -> str:
    return truncate(f"{problem.reason}: {problem.message}", 2000)
