"""Writes a training's report: its state, curves, answers and sites, and last the details."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.report.answers import gain, presence, protection, result, state
from fedoperator.report.data import page_data
from fedoperator.report.data.page_data import ReportData
from fedoperator.report.html import forms, markup, shell, widgets
from fedoperator.report.html.markup import Raw, element
from fedoperator.report.pages import participants, plots, sections, settings, sites_section
from fedoperator.report.text import activity
from fedoperator.report.text.closing_advice import Commands
from fedoperator.report.text.sites_table import SiteView
from fedoperator.report.text.variant import Variant
from fedoperator.rounds.status import outlook
from fedoperator.verdicts import by_label, next_steps

_SCRIPTS = ("draw.js", "curves.js", "gantt.js", "round.js", "page.js")
_FEW_PARTICIPANTS = 12
_FEW_ROUNDS = 100
"""With more rounds, the folded tables would noticeably delay the live page's first frame."""


def render(
    training: Training,
    records: Sequence[FederatedRound],
    sites: Sequence[SiteView] = (),
    *,
    live: forms.Live | None = None,
    is_active: bool = True,
    sites_error: str = "",
    commands: Commands | None = None,
    variant: Variant = Variant(),  # noqa: B008 (it is frozen)
    now: datetime | None = None,
) -> str:
    """Render the report from the training's FederatedRounds, given in any order.

    Args:
        live: Adds Suspend or Resume, and keeps the page up to date.
        is_active: Whether an operator or a `fedtrain run` works on the training.
        sites_error: Why `sites` is empty although the training has sites.
        now: The time to which running clocks count; by default, that of the status.
    """
    figures = page_data.collect(training, records)
    if live and live.is_opening and len(records) > _FEW_ROUNDS:
        figures = replace(figures, defers_numbers=True)
    obstacles = outlook.find_obstacles(training, figures.records)
    steps = next_steps.decide(training, obstacles, sites, is_active=is_active)
    buttons = Raw(forms.render_suspend(live, training)) if live and is_active else None
    badge = state.render_badge(training, figures.result, is_active=is_active)
    view = activity.describe(training, figures.records, now, sites) if is_active else None
    parts = list(_list_sections(figures, sites, sites_error, view))
    if training.spec.only_evaluates:
        heading, scores = "Scores", sections.render_scores(figures)
    else:
        heading, scores = "Round by round", plots.render_progress(figures)
    sharing = None
    if live and commands:
        text = f"This link carries your rights. To pass the page on, run `{commands.report}`."
        sharing = element("p", widgets.prose(text), class_="note")
    body = [
        state.render(figures, steps, commands, buttons, is_active=is_active),
        sharing,
        widgets.section("good", heading, scores),
        _render_answers(figures),
        *(widgets.section(key, title, inside) for key, title, inside in parts),
        element("div", id="tip", role="status", hidden=True, data_keep=True),
        markup.embed_json("figures", page_data.to_json(figures) | participants.to_json(figures)),
    ]
    name = variant.name(training.name)
    header = widgets.heading(name, badge, " ", state.describe_progress(training))
    page = shell.Page(
        title=f"{name} - fedtrain report",
        header=markup.join([header, settings.render_overrides(training, variant)]),
        body=markup.join(body, "\n"),
        footer=f"{training.namespace}/{training.name}, uid {training.uid}, "
        f"generation {training.generation}.",
        navigation={"state": "Summary", "good": heading, "privacy": "Protection"}
        | {key: title for key, title, _ in parts},
        scripts=_SCRIPTS,
        styles=["page.css"],
    )
    return shell.render(page, live)


def _render_answers(figures: ReportData) -> Raw:
    training = figures.training
    cards = [result.render(training, figures.headline)]
    if not training.spec.only_evaluates:
        cards += [gain.render(training, figures.records), presence.render(figures)]
    return element("div", *cards, protection.render(training, figures.records), id="answers")


def _list_sections(
    figures: ReportData, sites: Sequence[SiteView], sites_error: str, now: activity.View | None
) -> Iterator[tuple[str, str, Raw]]:
    """The id, title and content of each section."""
    training = figures.training
    if now is not None:
        yield "now", "Now", state.render_activity(training, now)
    if sites:
        # A site's activity is stored less often than its tasks, so it could contradict them.
        has_tasks, has_ended = now is not None and bool(now.rows), training.status.terminal
        table = sites_section.render(sites, has_ended=has_ended, shows_activity=not has_tasks)
        yield "sites", "Sites", table
    elif sites_error:
        yield "sites", "Sites", widgets.notice(widgets.prose(sites_error), tone="warn")
    is_small = len(training.spec.participants) <= _FEW_PARTICIPANTS
    has_untested = bool(by_label.describe_untested(figures.headline.label_scores))
    opened = {"who": is_small, "labels": has_untested}
    folds = [
        markup.collapsible(title, inside, key=key, is_open=opened.get(key, False))
        for key, title, inside in _list_details(figures)
        if inside
    ]
    yield "details", "Details", markup.join([sections.render_omissions(figures), *folds], "\n")


def _list_details(figures: ReportData) -> Iterator[tuple[str, str, Raw]]:
    has_rounds = figures.records and not figures.training.spec.only_evaluates
    yield "labels", by_label.TITLE, sections.render_labels(figures)
    if has_rounds and figures.trained:
        yield "who", "Participants", participants.render(figures)
    if has_rounds or figures.setbacks:
        yield "dropped", "Dropouts and retries", sections.render_dropouts(figures)
    if has_rounds:
        is_tuned = figures.training.spec.fine_tune is not None
        heading = "Baselines and fine-tuned models" if is_tuned else "Baselines"
        yield "baselines", heading, sections.render_baselines(figures)
        yield "metrics", "More metrics", plots.render_other_metrics(figures)
        updates = plots.render_plots(figures.updates, figures)
        yield "updates", "Norms and cosines of the updates", updates
        yield "time", "Time per phase", plots.render_timing(figures)
        yield "round", "One round in detail", plots.ROUND
        yield "lineage", "Lineage and digests", sections.render_lineage(figures)
    yield "settings", "Model and settings", settings.render(figures)
    yield "spec", "The whole spec", settings.render_spec(figures.training)
