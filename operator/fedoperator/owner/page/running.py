"""What runs now: each allowed training that has not ended."""

from collections.abc import Sequence

from fedoperator.api.consent_status import SiteActivity
from fedoperator.common import escape
from fedoperator.common.formatting import pluralize
from fedoperator.owner.page import terms
from fedoperator.owner.page.values import Running, SitePage
from fedoperator.report.html import forms, markup, widgets
from fedoperator.report.html.forms import Live
from fedoperator.report.html.markup import Raw, element, join
from fedoperator.rounds.status.activity_text import format_progress
from fedoperator.verdicts import attendance
from fedtrain.contract import BUDGET_SPENT, Role

_UNSAVED = "Your changes under Change settings are not saved, so the tasks still use the old ones."
_REMEDY = (
    " If your data has moved or has other columns, correct that under Change settings below. "
    "Otherwise, pass the reason on to your administrator."
)
LACKS = {
    "Gateway": "No connection to the coordinator",
    "Training": "The coordinator no longer lists this training",
}
_TASKS: dict[str, str] = {
    Role.TRAIN: "Your update",
    Role.EVALUATE: "The test of the shared model",
    Role.PERSONALIZE: "Your fine-tuned model",
    Role.ALONE: "Your comparison model",
}


def render(site: SitePage, live: Live | None) -> Raw:
    cards = [_render_training(site, training, live) for training in site.running]
    return join(cards or [element("p", "No training is running.", class_="empty")])


def render_problems(site: SitePage, live: Live | None) -> Raw:
    """A notice for each training that is held up at this site."""
    return join(
        _render_trouble(f"The next task of {one.form.name} is held up.", [one.problem], live)
        for one in site.running
        if one.problem
    )


def _render_training(site: SitePage, running: Running, live: Live | None) -> Raw:
    training, _, participant = running.form.name.partition(".")
    until, last = running.allow.until, running.activity
    shown = running.progress
    expiry = "until you withdraw it" if until is None else f"until {until:%Y-%m-%d}"
    protection = [one.badge for one in terms.judge_request(running.allow, running.context)]
    if running.context.network is not None:
        protection.append(terms.label_network(running.context.network).badge)
    has_failed = running.failures and not _is_spent(running)
    failed = f"{pluralize(running.failures, 'task')} at your site failed."
    facts = [
        ("Last step", f"{last.text} ({last.time[:16]} UTC)" if last else None),
        ("Missed", describe_absence(running.form.name, shown) if shown else None),
        ("Released for sending", running.sent),
        ("Data", running.data),
        ("Protection", join(protection, " ")),
        ("Your consent", f"For {participant}, {expiry}"),
    ]
    return widgets.card(
        join([terms.name_training(training, running.allow.training), _render_state(site, running)]),
        _render_progress(running),
        _render_tasks(shown) if shown and shown.tasks else None,
        widgets.facts(facts),
        _render_trouble(failed, running.quotes, live) if has_failed else None,
        widgets.notice(_UNSAVED, tone="warn") if running.is_unsaved else None,
        forms.render_change(live, running.form) if live else None,
        forms.render_withdraw(live, running.form) if live else None,
        tone="info",
        key=f"running-{running.form.name}",
    )


def _render_state(site: SitePage, running: Running) -> Raw:
    if site.is_stopped:
        return widgets.badge("Paused: your agent is not running", "warn")
    if running.is_suspended:
        return widgets.badge("Suspended by the coordinator", "warn")
    if running.progress and running.progress.lacks:
        return widgets.badge(LACKS[running.progress.lacks], "warn")
    if running.problem:
        return widgets.badge("Held up at your site", "bad")
    if _is_spent(running):
        return widgets.badge("Left out: too little privacy budget is left", "warn")
    return widgets.badge("Running", "info")


def describe_absence(consent: str, shown: SiteActivity) -> str:
    """The last missed round, in the words of the coordinator's page."""
    if shown.missed_reason is None:
        return ""
    why = attendance.explain(shown.missed_reason)
    return escape.line(f"{consent.partition('.')[2]} missed round {shown.missed_round}: {why}.")


def _is_spent(running: Running) -> bool:
    return running.progress is not None and running.progress.missed_reason == BUDGET_SPENT


def _render_progress(running: Running) -> Raw | None:
    number, planned = running.round, running.context.rounds
    if not number:
        return None
    if not planned or number > planned:
        return widgets.paragraph(f"Round {number:,}")
    text = f"Round {number:,} of {planned:,} planned"
    return join([widgets.paragraph(text), widgets.bar(number, planned, text)])


def _render_tasks(shown: SiteActivity) -> Raw:
    """The figures come with their time, because an agent that is down cannot take them back."""
    parts = []
    for task in shown.tasks:
        what = f"{_TASKS.get(task.role, task.role)} in round {task.round:,}"
        text = f"{what}: {format_progress(task, shown.updated_at)}"
        parts.append(widgets.paragraph(text))
        if task.step is not None and task.total:
            parts.append(widgets.bar(task.step, task.total, text))
    return join([*parts, markup.note(f"As of {shown.updated_at:%Y-%m-%d %H:%M:%S} UTC.")])


def _render_trouble(what: str, quotes: Sequence[str], live: Live | None) -> Raw:
    why = markup.note("This file leaves out why, because that may quote data.")
    if live:
        why = widgets.code_block("\n".join(map(escape.line, quotes)))
    return widgets.notice(widgets.paragraph(element("b", what), _REMEDY), why, tone="bad")
