"""Writes the report's page: one HTML file that loads no other file."""

import base64
import hashlib
import importlib.resources
from collections.abc import Sequence
from html import escape

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.report import markup, page_data, sections, sites_table, summary
from fedoperator.report.sites_table import SiteView
from fedtrain import contract

_SCRIPTS = ("draw.js", "curves.js", "gantt.js", "round.js", "page.js")


def render(
    training: Training, records: Sequence[FederatedRound], sites: Sequence[SiteView] = ()
) -> str:
    """Render the report from the training's FederatedRounds, given in any order."""
    found = page_data.collect(training, records)
    style = _asset("page.css")
    script = '"use strict";\n(() => {\n' + "\n".join(_asset(name) for name in _SCRIPTS) + "})();\n"
    # The Content-Security-Policy makes the browser use only the page's own script and style, even
    # if a participant's name or message contains HTML. The browser loads no file besides the page.
    policy = (
        f"default-src 'none'; script-src {_hash(script)}; style-src {_hash(style)}; img-src data:; "
        "base-uri 'none'; form-action 'none'"
    )
    return f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{policy}">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="referrer" content="no-referrer">
<link rel="icon" href="data:,">
<title>{escape(training.name)} - fedtrain report</title>
<style>{style}</style>
</head>
<body>
<header>
<div class="bar"><span>fedtrain report</span>{_navigation(found)}
<button type="button" id="theme" title="Light, dark or system theme">Theme</button></div>
{summary.render(found)}
{sections.render_omissions(found)}
</header>
<main>
<noscript><p class="note">The plots need JavaScript; the tables below do not.</p></noscript>
{_body(found)}{_sites(sites)}
</main>
<footer>{escape(training.namespace)}/{escape(training.name)}, uid {escape(training.uid)},
generation {training.generation}. fedtrain {contract.VERSION}.</footer>
<div id="tip" role="status" hidden></div>
{markup.embed_json("figures", page_data.to_json(found))}
<script>{script}</script>
</body>
</html>
"""


def _body(found: page_data.ReportData) -> str:
    if not found.records:
        return markup.note("No round has started yet.")
    if found.training.spec.only_evaluates:
        return _section("good", "Metrics", sections.render_scores(found))
    baselines, updates = sections.render_baselines(found), sections.render_updates(found)
    parts = [
        _section("good", "Metrics", sections.render_metrics(found)),
        _section("baselines", "Baselines", baselines) if baselines else "",
        _section("updates", "Updates", updates) if updates else "",
        _section(
            "time",
            "Time per phase",
            _TIME + markup.collapsible("Show data", sections.render_timing(found)),
        ),
        _section("round", "Rounds", _ROUND),
        _section("who", "Participants", sections.render_participants(found)),
        _section("dropped", "Dropouts and retries", sections.render_dropouts(found)),
        _section("lineage", "Lineage", sections.render_lineage(found)),
    ]
    return "\n".join(filter(None, parts))


def _sites(sites: Sequence[SiteView]) -> str:
    if not sites:
        return ""
    headers, rows = sites_table.tabulate(sites, None, of_one_training=True)
    table = markup.table("table-sites", "The sites when this report was made", headers, rows)
    problems = "".join(map(markup.note, sites_table.list_problems(sites)))
    return "\n" + _section("sites", "Sites", table + problems)


_TIME = """<figure id="timing"><figcaption><p>Starting ends when the first pods are ready,
Training when all participants finish or the deadline passes, and Aggregating when the model is
published. Evaluating overlaps the next round. Click a round to see its details below.</p>
<div class="choice" role="radiogroup" aria-label="Round alignment"><span>Rounds</span>
<label><input type="radio" name="clock" value="aligned" checked> side by side</label>
<label><input type="radio" name="clock" value="clock"> on one timeline</label></div></figcaption>
<div class="legend"></div><div class="plot"></div></figure>"""

_ROUND = """<div class="chooser"><button type="button" id="earlier" aria-label="Previous round">
&larr;</button> <label>Round <select id="chosen"></select></label>
<button type="button" id="later" aria-label="Next round">&rarr;</button>
<span id="round-summary"></span></div>
<figure id="contributions"><figcaption><p>Each bar starts when all of the attempt's pods were
ready and shows the training time measured by the process, excluding startup.</p></figcaption>
<div class="legend"></div><div class="plot"></div></figure>
<div class="scroll" tabindex="0" role="region" aria-label="Participants in this round">
<table id="table-round"></table></div><p class="note" id="round-note"></p>"""


def _section(key: str, title: str, inside: str) -> str:
    return f'<section id="{key}"><h2>{escape(title)}</h2>\n{inside}\n</section>'


def _navigation(found: page_data.ReportData) -> str:
    if not found.records or found.training.spec.only_evaluates:
        return ""
    parts = {
        "good": "metrics",
        "time": "time",
        "round": "rounds",
        "who": "participants",
        "dropped": "dropouts",
        "lineage": "lineage",
    }
    links = " ".join(f'<a href="#{key}">{title}</a>' for key, title in parts.items())
    return f"<nav>{links}</nav>"


def _asset(name: str) -> str:
    return importlib.resources.files(__package__).joinpath(name).read_text(encoding="utf-8")


def _hash(text: str) -> str:
    digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
    return f"'sha256-{digest}'"
