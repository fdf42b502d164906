"""Writes the report's table of sites, with their connection and their owners' consent."""

from collections.abc import Sequence
from dataclasses import replace

from fedoperator.api.site import SiteTraining
from fedoperator.protocol import site_status_text
from fedoperator.report.html import markup, widgets
from fedoperator.report.html.markup import Cell, Raw
from fedoperator.report.html.widgets import Tone
from fedoperator.report.text import sites_table
from fedoperator.report.text.sites_table import SiteView

_HEADERS = {
    "site": "site",
    "consent": "consent",
    "state": "connection",
    "last contact": "last contact",
    "check": "trial",
    "result": "final model",
    "activity": "activity",
    "version": "version",
}
"""The columns of `sites_table`, in the page's order and words."""

_TONES: dict[str, Tone] = {
    "Connected": "good",
    "Given": "good",
    "Refused": "bad",
    "Withdrawn": "bad",
}


def render(sites: Sequence[SiteView], *, has_ended: bool, shows_activity: bool = True) -> Raw:
    """Sites that need attention come first. After the training, none needs a connection."""
    worded = [replace(view, trainings=list(map(_word_activity, view.trainings))) for view in sites]
    headers, texts = sites_table.tabulate(worded, None, of_one_training=True)
    found = [dict(zip(headers, row, strict=True)) for row in texts]
    found.sort(key=lambda row: (row["consent"] == "Given", row["state"] == "Connected"))
    columns = [name for name in _HEADERS if shows_activity or name != "activity"]
    rows = [[_render_cell(row[name], name, has_ended) for name in columns] for row in found]
    headers, rows = markup.drop_empty_columns([_HEADERS[name] for name in columns], rows, "-")
    connected = sum(view.state == "Connected" for view in sites)
    caption = f"{connected} of {len(sites)} connected"
    table = markup.table("table-sites", caption, headers, rows)
    problems = widgets.bullets(map(widgets.prose, sites_table.list_problems(sites)))
    if has_ended and problems:
        problems = markup.collapsible("Why sites are not connected", problems, key="site-problems")
    return markup.join([table, problems])


def _word_activity(training: SiteTraining) -> SiteTraining:
    """Say in plain words that a site waits for consent, as every site does at first."""
    is_waiting = site_status_text.is_awaiting_consent(training)
    return training.replace(activity="waiting for consent") if is_waiting else training


def _render_cell(text: str, column: str, has_ended: bool) -> Cell:
    if text == "-" or not (column == "consent" or (column == "state" and not has_ended)):
        return text
    return widgets.badge(text, _TONES.get(text, "warn"))
