"""Writes the places of the report's plots, each with a table of its values. Scripts draw them."""

from collections.abc import Callable, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.report.answers import result
from fedoperator.report.data import curves
from fedoperator.report.data.curves import Curve
from fedoperator.report.data.page_data import ReportData
from fedoperator.report.html import markup
from fedoperator.report.html.markup import Cell, Exact, Raw, element
from fedoperator.report.pages import sections
from fedoperator.report.text import waiting_text

_MAX_COLUMNS = 8
"""With more participants than this, a table shows only the minimum and maximum."""
_NO_SCRIPT = element("noscript", markup.note("The plots need JavaScript; the tables do not."))

# A refresh of the live page leaves the elements with data-keep to the scripts that fill them.
_TIMING = Raw("""<figure id="timing"><figcaption><p>Starting ends when the first pods are ready,
Training when all participants finish or the deadline passes, and Aggregating when the model is
published. Evaluating overlaps the next round. Click a round to choose it for the next part.</p>
<div class="choice" role="radiogroup" aria-label="Round alignment" data-keep><span>Rounds</span>
<label><input type="radio" name="clock" value="aligned" checked> side by side</label>
<label><input type="radio" name="clock" value="clock"> on one timeline</label></div></figcaption>
<div class="legend" data-keep></div><div class="plot" data-keep></div></figure>""")

ROUND = Raw("""<div class="chooser" data-keep>
<button type="button" id="earlier" aria-label="Previous round">&larr;</button>
<label>Round <select id="chosen"></select></label>
<button type="button" id="later" aria-label="Next round">&rarr;</button>
<span id="round-summary"></span></div>
<figure id="contributions"><figcaption><p>Each bar starts when all of the attempt's pods were
ready and shows the training time measured by the process, excluding startup.</p></figcaption>
<div class="legend" data-keep></div><div class="plot" data-keep></div></figure>
<div class="scroll" tabindex="0" role="region" aria-label="Participants in this round">
<table id="table-round" data-keep></table></div><p class="note" id="round-note" data-keep></p>""")


def render_progress(figures: ReportData) -> Raw:
    """The plots that everybody sees: the main metric, the loss, and the privacy budget."""
    if not figures.records:
        return markup.note("No round has started yet.")
    plots = render_plots([*curves.select_main(figures.curves), *figures.budget], figures)
    if plots:
        return markup.join([plots, _NO_SCRIPT])
    is_private = result.keeps_scores_private(figures.training)
    return markup.note(result.KEPT_PRIVATE if is_private else "No metrics have been reported yet.")


def render_other_metrics(figures: ReportData) -> Raw:
    left_out = figures.omitted_metrics
    more = f"Showing the first {curves.MAX_METRICS} metrics; {left_out} more are omitted."
    main = curves.select_main(figures.curves)
    plots = render_plots([one for one in figures.curves if one not in main], figures)
    return markup.join([plots, markup.note(more if left_out else "")])


def render_timing(figures: ReportData) -> Raw:
    table = _fold_numbers("time-data", figures, lambda: sections.render_timing(figures))
    waited = waiting_text.describe(figures.training.spec, figures.records)
    return markup.join([_TIMING, markup.note(waited), table])


def _fold_numbers(key: str, figures: ReportData, render_table: Callable[[], Raw]) -> Raw:
    inside = markup.note("Loading…") if figures.defers_numbers else render_table()
    return markup.collapsible("Show the numbers", inside, key=key)


def render_plots(shown: Sequence[Curve], figures: ReportData) -> Raw:
    plots = [_render_plot(one, figures) for one in shown]
    return element("div", *plots, class_="plots") if plots else Raw()


def _render_plot(one: Curve, figures: ReportData) -> Raw:
    drawn = f"the {len(one.by_participant)} participants with the lowest and highest final values"
    more = f"Showing {drawn}; {one.omitted} more are within the band." if one.omitted else ""
    return element(
        "figure",
        element("figcaption", element("h3", one.title), element("p", one.subtitle)),
        element("div", class_="plot", data_keep=True),
        markup.note(more),
        _fold_numbers(f"data-{one.key}", figures, lambda: _curve_table(one, figures.trained)),
        class_="curve",
        id=f"plot-{one.key}",
        data_curve=one.key,
    )


def _curve_table(one: Curve, records: Sequence[FederatedRound]) -> Raw:
    headers = ["round#", f"{one.center_name}#"]
    each = 0 < len(one.by_participant) <= _MAX_COLUMNS and not one.omitted
    ends = not each and any(one.minimum)
    headers += [f"{name}#" for name in one.by_participant] if each else []
    headers += ["min#", "participant", "max#", "participant"] if ends else []
    rows: list[list[Cell]] = []
    for index, record in enumerate(records):
        row: list[Cell] = [record.spec.round, Exact(one.center[index])]
        if each:
            row += [Exact(values[index]) for values in one.by_participant.values()]
        elif ends:
            for end in (one.minimum[index], one.maximum[index]):
                row += [Exact(end.value), end.name] if end else [None, None]
        rows.append(row)
    return markup.table(f"table-{one.key}", f"{one.title}, by round", headers, rows)
