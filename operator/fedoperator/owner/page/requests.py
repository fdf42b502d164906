"""What waits for the owner: each request, what has changed, and its trial."""

from collections.abc import Sequence
from dataclasses import replace

from fedoperator.common.formatting import join_names, truncate
from fedoperator.owner.page import privacy, roster, terms
from fedoperator.owner.page.values import Request, SitePage, Trial
from fedoperator.report.html import forms, markup, widgets
from fedoperator.report.html.forms import Live
from fedoperator.report.html.markup import Cell, Code, Raw, element, join
from fedoperator.report.html.widgets import Tone, paragraph
from fedoperator.sites.records.consent.change import Change
from fedoperator.sites.records.consent.layout import Row
from fedoperator.verdicts import guarantee
from fedtrain.contract import explain_overlap

_USUAL_DELTA = 1e-5
_TRUST = "This relies on an honest program, because fedtrain cannot see all that a program does."
_NOT_ASKED = (
    "Nothing waits for your answer yet. You will be asked here once the coordinator's training "
    "begins, which is after all invited sites have joined."
)
_ENDED = (
    "This training has ended, so nothing would run. Allowing it now only fetches its model, if "
    "your site contributed and the coordinator still shares it."
)
_SETTINGS = (
    "The coordinator can change the values of its parameters, such as the number of epochs, "
    "without asking you, so this page does not list them as changes."
)
_TRIALS: dict[str, tuple[str, Tone]] = {
    "Running": ("The trial is running.", "info"),
    "Passed": ("The trial has passed: the program runs on your data.", "good"),
    "Failed": ("The trial has failed.", "bad"),
    "Stopped": ("The trial was stopped before it could show anything.", "warn"),
    "Edited": ("The last trial passed with other settings, so try these too.", "warn"),
    "Outdated": (
        "The last trial was of an earlier request, so it says nothing about this.",
        "plain",
    ),
}


def render(site: SitePage, live: Live | None) -> Raw:
    waiting = [_render_request(site, request, live) for request in site.waiting]
    refused = [_render_request(site, request, live) for request in site.refused]
    title = f"Trainings that you have refused or withdrawn from ({len(refused)})"
    empty = _NOT_ASKED if site.is_new else "Nothing waits for your answer."
    return join(
        [
            *(waiting or [element("p", empty, class_="empty")]),
            markup.collapsible(title, *refused, key="refused") if refused else None,
        ]
    )


def _render_request(site: SitePage, request: Request, live: Live | None) -> Raw:
    name, is_refused = request.form.name, request.is_refused
    link, heading = "Answer below", "Choose your data, try it, and decide"
    if request.is_allowed:
        link, heading = "What is missing", "Your consent is saved, and you can change it here"
    title = [
        terms.name_training(name.partition(".")[0], request.allow.training),
        widgets.badge(request.answer.capitalize(), "plain" if is_refused else "warn"),
        *_list_alerts(request),
        element("a", link, href=f"#steps-{name}", class_="next") if live else None,
    ]
    facts = [
        ("What would run", _describe_program(request)),
        ("On which data", _describe_data(request)),
        ("What would leave", _describe_outputs(request)),
        ("How it is protected", _describe_protection(site, request)),
    ]
    details = "What would run, and how your data is protected"
    card = roster.render(request.roster, name, live) if request.roster else None
    is_alarming = request.roster is not None and bool(request.roster.refusal)
    steps = [
        None if is_alarming else card,
        *(widgets.notice(paragraph(widgets.prose(text)), tone="bad") for text in request.warnings),
        _render_missing(request, live),
        _render_blockers(request, live),
        _render_changes(request),
    ]
    return widgets.card(
        join(title),
        widgets.notice(_ENDED, tone="plain") if request.has_ended else None,
        card if is_alarming else None,
        element("div", _render_overview(request), class_="overview", id=f"overview-{name}"),
        element("div", *steps, id=f"steps-{name}"),
        # Only a recipe is described well enough by the answers above.
        markup.collapsible(
            details, widgets.facts(facts), key=f"details-{name}", is_open=not request.is_recipe
        ),
        markup.collapsible("The exact terms", _render_rows(request.rows), key=f"terms-{name}"),
        element("h4", heading) if live else None,
        markup.note(request.kept),
        _render_form(request, live) if live else None,
        _render_trial(request.trial, name, live) if request.trial else None,
        tone="plain" if is_refused else "warn",
        key=f"request-{name}",
    )


def _list_alerts(request: Request) -> list[Raw]:
    alerts: list[tuple[object, str, Tone]] = [
        (any(change.is_weaker for change in request.changes), "Less protection", "bad"),
        (request.roster and request.roster.changes, "The roster has changed", "warn"),
        (request.need and request.need.is_higher, "Needs a higher limit", "warn"),
    ]
    return [widgets.badge(text, tone) for applies, text, tone in alerts if applies]


def _render_overview(request: Request) -> Raw:
    overview, address = request.overview, request.context.coordinator
    where = f" at {truncate(address, 60)}" if address else ""
    own = request.form.name.partition(".")[2]
    who = f"The coordinator{where} leads the training, and calls your site {own}."
    return widgets.facts(
        [
            ("Who asks", join([paragraph(overview.describe_contact()), markup.note(who)])),
            ("Why", overview.describe_purpose()),
            ("Starts from", overview.describe_start()),
            ("With whom", overview.describe_members(12)),
            ("Which columns", overview.describe_columns()),
            ("What leaves", _summarize_outputs(request)),
            ("What you get", overview.describe_result()),
        ]
    )


def _summarize_outputs(request: Request) -> Raw:
    allow, budget = request.allow, request.allow.budget
    what, risk = "What the model learns from your records, ", ""
    if allow.only_evaluates:
        what = "No result." if budget else "Test scores, and the number of your records."
    elif budget is None:
        what += "with scores and counts."
        risk = "Without noise, records can sometimes be rebuilt from that."
    else:
        is_shared = allow.shared_noise is not None
        what += "" if is_shared else "and the number of people, "
        what += "blurred by random noise."
        trust = " and with honest partners" if is_shared else ""
        scale = f"At this privacy level (epsilon {budget.epsilon:.15g}){trust}, "
        scale += f"{terms.explain_epsilon(budget.epsilon)}."
        if budget.delta > _USUAL_DELTA:
            scale += f" That bound {terms.explain_delta(budget.delta)}."
        caveats = guarantee.judge_request(allow, request.context).explain()
        risk = " ".join([*(caveats or [scale]), explain_overlap(shares_noise=is_shared)])
    what += f" The records stay here{'' if request.is_recipe else ' if the program is honest'}."
    findings = terms.judge_request(allow, request.context)
    if _find_rows(request, "Network"):
        findings.append(terms.label_network(request.context.network))
    badges = [one.badge for one in findings if one.tone in ("warn", "bad")]
    return join([paragraph(join([what, *badges], " ")), markup.note(risk)])


def _render_form(request: Request, live: Live) -> Raw:
    limit = [] if request.missing else privacy.list_need_fields(request.need)
    form = replace(request.form, fields=[*request.form.fields, *limit])
    has_passed = request.trial is not None and request.trial.state == "Passed"
    return forms.render_answer(live, form, has_passed=has_passed)


def _render_missing(request: Request, live: Live | None) -> Raw | None:
    if (missing := request.missing) is None:
        return None
    name, fields = request.form.name, privacy.list_need_fields(request.need)
    text = (
        f"Your site took part in {missing.name}, at up to epsilon {missing.epsilon:g}, but its "
        "record of used privacy (the ledger) lacks that training. Unless you can restore the "
        "ledger from a backup, count the training in full, so that your limit still protects the "
        "people who were in it."
    )
    return widgets.notice(
        element("h4", "Account for an earlier training"),
        paragraph(text),
        forms.render_settle(live, name, missing.uid, fields) if live else None,
        tone="warn",
        key=f"missing-{name}",
    )


def _find_rows(request: Request, label: str) -> list[str]:
    """The text of the row with this label, and of those that continue it."""
    return next((texts for found, texts in _group_rows(request.rows) if found == label), [])


def _group_rows(rows: Sequence[Row]) -> list[tuple[str, list[str]]]:
    groups: list[tuple[str, list[str]]] = []
    for label, text in rows:
        if label or not groups:
            groups.append((label, []))
        groups[-1][1].append(text)
    return groups


def _render_rows(rows: Sequence[Row]) -> Raw:
    return widgets.facts((label, join(map(paragraph, texts))) for label, texts in _group_rows(rows))


def _describe_program(request: Request) -> Raw:
    allow, rounds = request.allow, request.context.rounds
    if request.is_recipe:
        what: list[Cell] = [_end(" ".join(map(_end, _find_rows(request, "Recipe"))))]
    else:
        where = "in the coordinator's container image" if allow.scripts is None else "on your site"
        what = ["The program ", Code(" ".join(_find_rows(request, "Command"))), f", {where}."]
        what.append(" Have someone you trust read it.")
    base = None
    if allow.base:
        base = paragraph("It builds on the existing model ", Code(allow.base.hub), ".")
    plan = f"The coordinator plans {rounds:,} rounds, and may add more." if rounds else ""
    if allow.shared_noise is not None:
        plan = f"It runs for at most {allow.shared_noise.rounds:,} rounds."
    elif rounds == 1:
        plan = "The coordinator plans one round, and may add more."
    if allow.only_evaluates:
        plan = "It only tests a model, and does not train on your data."
    settings = paragraph(_SETTINGS) if allow.parameters else None
    return join([paragraph(*what), base, paragraph(plan) if plan else None, settings])


def _describe_data(request: Request) -> Raw:
    data = " ".join(_find_rows(request, "Data"))
    lines = [data if request.has_data else "You have not chosen any yet."]
    if request.is_unsaved:
        lines.append("You have chosen these settings, but not allowed them yet.")
    for label in ("Files", "Person"):
        lines += [f"{label}: {text}" for text in _find_rows(request, label)]
    return join(map(paragraph, lines))


def _describe_outputs(request: Request) -> Raw:
    allow, lines = request.allow, []
    if not allow.only_evaluates:
        lines.append("In each round, an update: the changes that your data makes to the model.")
    if allow.budget is None:
        scores = "the scores that the program reports"
        if request.metrics is not None:
            names = join_names(request.metrics, 20)
            scores = f"the scores {names}" if names else "no scores"
        lines.append(f"The exact number of examples, and {scores}.")
    elif allow.only_evaluates or allow.shared_noise is not None:
        lines.append("No test score, and no count of your people.")
    else:
        lines.append("A noisy count of your people, but no test score.")
    return join(map(paragraph, [*lines, *_find_rows(request, "Sends")[1:]]))


def _describe_protection(site: SitePage, request: Request) -> Raw:
    findings = terms.judge_request(request.allow, request.context)
    own = [one for one in site.ledgers if one.name == request.ledger and one.limit is not None]
    if own and request.allow.budget is not None and not request.allow.only_evaluates:
        used = f" So far: {privacy.describe_total(own[0]).lower()}."
        findings[0] = replace(findings[0], text=findings[0].text + used)
    if network := _find_rows(request, "Network"):
        findings.append(terms.label_network(request.context.network, " ".join(network)))
    return join([*(one.render() for one in findings), markup.note(_TRUST)])


def _end(text: str) -> str:
    return text if text.endswith(".") else f"{text}."


def _render_blockers(request: Request, live: Live | None) -> Raw | None:
    if not request.blockers:
        return None
    return widgets.notice(
        paragraph(element("strong", "This training cannot start as it is:")),
        widgets.bullets(map(widgets.prose, request.blockers)),
        forms.render_exempt(live, request.form) if live and request.needs_exemption else None,
        tone="warn",
    )


def _render_changes(request: Request) -> Raw | None:
    if not request.comparison:
        return None
    is_weaker = any(change.is_weaker for change in request.changes)
    return widgets.notice(
        paragraph(element("strong", request.comparison)),
        widgets.bullets(map(_render_change, request.changes)),
        tone="bad" if is_weaker else "warn" if request.changes else "info",
        key=f"changes-{request.form.name}",
    )


def _render_change(change: Change) -> Raw:
    weaker = widgets.badge("Less protection", "bad") if change.is_weaker else None
    diff = widgets.diff(change.diff) if change.diff else None
    return join([weaker, change.text, change.note, diff], " ")


def _render_trial(trial: Trial, name: str, live: Live | None) -> Raw:
    title, tone = _TRIALS[trial.state]
    parts = [paragraph(element("strong", title), " ", trial.message if live else "")]
    if trial.state == "Running":
        parts.append(element("progress", class_="info", aria_label="The trial is running"))
    if live and trial.quotes:
        parts.append(widgets.code_block("\n".join(trial.quotes)))
        parts.append(markup.note("These lines may quote your data. They never leave your site."))
    if trial.findings:
        measured, key = _render_rows(trial.findings), f"findings-{name}"
        is_urgent = any(label in ("Warning", "To do") for label, _ in trial.findings)
        parts.append(markup.collapsible("What it found", measured, key=key, is_open=is_urgent))
    parts.append(markup.note(trial.when))
    if not live and trial.state not in ("Running", "Outdated"):
        parts.append(markup.note("This file leaves out the trial's output, which may quote data."))
    return widgets.notice(*parts, tone=tone, key=f"trial-{name}")
