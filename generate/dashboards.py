"""Writes `training_panels` and `operator_panels` as dashboards, with Grafana's Python library."""

import itertools
import json
from collections.abc import Mapping
from typing import Any, get_args

from grafana_foundation_sdk.builders import (
    bargauge,
    common,
    dashboard,
    gauge,
    prometheus,
    stat,
    statetimeline,
    table,
    timeseries,
    trend,
)
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import common as kinds
from grafana_foundation_sdk.models.dashboard import (
    DashboardCursorSync,
    DashboardLinkType,
    DataSourceRef,
    DataTransformerConfig,
    DynamicConfigValue,
    FieldColorModeId,
    Threshold,
    ThresholdsMode,
    ValueMap,
    ValueMappingResult,
    VariableOption,
    VariableRefresh,
    VariableSort,
)
from grafana_foundation_sdk.models.prometheus import PromQueryFormat

from fedoperator.api.status import Phase
from generate import operator_panels, panels, training_panels

SOURCE = DataSourceRef(type_val="prometheus", uid="${datasource}")
BUILDERS: Mapping[str, Any] = {
    "timeseries": timeseries.Panel,
    "stat": stat.Panel,
    "gauge": gauge.Panel,
    "bargauge": bargauge.Panel,
    "trend": trend.Panel,
    "statetimeline": statetimeline.Panel,
    "table": table.Panel,
}
PHASE_COLORS = {"Succeeded": "green", "Failed": "red", "Blocked": "orange", "Suspended": "yellow"}
"""Any other phase is one of progress, and blue."""

TRAINING_LINK = (
    "/d/fedtrain-training?var-namespace=${__data.fields.namespace}"
    "&var-training=${__data.fields.training}&${datasource:queryparam}&${__url_time_range}"
)
ROUND_PUBLISHED = f"max(changes(fedtrain_global_model_round{panels.OF_TRAINING}[1m])) > 0"
"""Query for the times at which a round was published; all panels of a training mark these times."""


def training() -> dashboard.Dashboard:
    page = _page("training", "fedtrain: a training", training_panels.TRAINING)
    page.with_variable(_labels("namespace", "fedtrain_training_phase"))
    page.with_variable(_labels("training", 'fedtrain_training_phase{namespace="$namespace"}'))
    everything = VariableOption(text=["All"], value=["$__all"])
    metric = _labels("metric", f"fedtrain_participant_metric{panels.OF_TRAINING}")
    metric.multi(True).include_all(True).all_value(".*").current(everything)
    page.with_variable(metric)
    marks = dashboard.AnnotationQuery().name("Round published").datasource(SOURCE)
    page.annotation(marks.enable(True).icon_color("blue").expr(ROUND_PUBLISHED))
    return page


def operator() -> dashboard.Dashboard:
    return _page("operator", "fedtrain: all trainings", operator_panels.OPERATOR)


def _page(
    uid: str, title: str, rows: Mapping[str, tuple[panels.Panel, ...]]
) -> dashboard.Dashboard:
    page = dashboard.Dashboard(title).uid(f"fedtrain-{uid}").tags(["fedtrain"])
    page.refresh("10s").time("now-6h", "now").tooltip(DashboardCursorSync.CROSSHAIR)
    source = dashboard.DatasourceVariable("datasource").label("Data source").type("prometheus")
    page.with_variable(source)
    page.link(
        dashboard.DashboardLink("fedtrain").type(DashboardLinkType.DASHBOARDS).tags(["fedtrain"])
    )
    numbers = itertools.count(1)
    (first, shown), *others = rows.items()
    page.with_row(dashboard.Row(first).id(next(numbers)))
    for panel in shown:
        page.with_panel(_panel(panel).id(next(numbers)))
    for name, inside in others:
        row = dashboard.Row(name).collapsed(True).id(next(numbers))
        for panel in inside:
            row.with_panel(_panel(panel).id(next(numbers)))
        page.with_row(row)
    return page


def _labels(label: str, series: str) -> dashboard.QueryVariable:
    query: dict[str, object] = {"query": f"label_values({series}, {label})", "refId": label}
    variable = dashboard.QueryVariable(label).label(label.capitalize()).datasource(SOURCE)
    variable.refresh(VariableRefresh.ON_TIME_RANGE_CHANGED)
    return variable.query(query).sort(VariableSort.ALPHABETICAL_ASC)


def _panel(panel: panels.Panel) -> Any:
    """The builder of a panel, typed as Any, as Grafana's builders have no common type."""
    made: Any = BUILDERS[panel.kind]()
    made.title(panel.title).description(panel.description).datasource(SOURCE).unit(panel.unit)
    made.span(panel.width).height(panel.height)
    for number, (expression, legend) in enumerate(panel.queries.items()):
        query = prometheus.Dataquery().ref_id(chr(ord("A") + number)).expr(expression)
        query.legend_format(legend)
        if panel.kind in ("trend", "table") or panel.label:
            query.format(PromQueryFormat.TABLE)
        once = panel.kind in ("stat", "gauge", "bargauge", "trend", "table")
        made.with_target(query.instant() if once else query.range())
    if not panel.below:
        made.min(0)
    if panel.empty:
        made.no_value(panel.empty)
    if panel.kind == "bargauge":
        made.orientation(kinds.VizOrientation.HORIZONTAL).display_mode(
            kinds.BarGaugeDisplayMode.BASIC
        )
        # Grafana's default turns values above 80 red.
        made.color_scheme(dashboard.FieldColor().mode(FieldColorModeId.PALETTE_CLASSIC))
        made.display_name("${__series.name}")  # or a single bar would have no name
    if panel.kind == "gauge":
        made.max(1).reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"]))
    if panel.kind == "stat":
        _format_stat(made, panel)
    if panel.kind == "table":
        _format_table(made, panel)
    if panel.kind in ("timeseries", "statetimeline"):
        legend_below = common.VizLegendOptions().show_legend(True)
        legend_below.display_mode(kinds.LegendDisplayMode.LIST)
        made.legend(legend_below.placement(kinds.LegendPlacement.BOTTOM))
    if panel.kind == "timeseries":
        _lines(made, panel)
    if panel.kind == "trend":
        _plot_over_rounds(made)
    return made


def _color_phases() -> list[Any]:
    colors = {name: PHASE_COLORS.get(name, "blue") for name in get_args(Phase)}
    return [ValueMap(options={name: ValueMappingResult(color=one) for name, one in colors.items()})]


def _format_stat(made: stat.Panel, panel: panels.Panel) -> None:
    is_colored = bool(panel.colors) or panel.label == "phase"
    made.graph_mode(kinds.BigValueGraphMode.NONE)
    made.color_mode(
        kinds.BigValueColorMode.BACKGROUND if is_colored else kinds.BigValueColorMode.NONE
    )
    if panel.text:
        made.text_mode(kinds.BigValueTextMode(panel.text))
    if panel.label:
        # Unlike a series' name, the value of a field has colors, and a text for when it is missing.
        made.reduce_options(
            common.ReduceDataOptions().calcs(["lastNotNull"]).fields(f"/^{panel.label}$/")
        )
    if panel.label == "phase":
        made.mappings(_color_phases())
    if panel.colors:
        steps = [Threshold(value=value, color=color) for value, color in panel.colors]
        thresholds = dashboard.ThresholdsConfig().mode(ThresholdsMode.ABSOLUTE)
        made.thresholds(thresholds.steps([Threshold(color="green"), *steps]))


def _format_table(made: table.Panel, panel: panels.Panel) -> None:
    """Join the queries into one row for each training."""
    made.show_header(True)
    headings = {f"Value #{chr(ord('A') + n)}": one for n, one in enumerate(panel.queries.values())}
    hidden = {name: True for name, heading in headings.items() if not heading}
    shown = {name: heading for name, heading in headings.items() if heading}
    *counts, score = shown
    order = ["namespace", "training", "phase", "reason", *counts, "metric", score]
    steps: dict[str, object] = {
        "filterFieldsByName": {"exclude": {"names": ["Time"]}},
        "merge": {},
        "organize": {
            "excludeByName": hidden,
            "renameByName": shown,
            "indexByName": {name: index for index, name in enumerate(order)},
        },
    }
    for name, options in steps.items():
        made.with_transformation(DataTransformerConfig(id_val=name, options=options))
    background = DynamicConfigValue(id_val="custom.cellOptions", value={"type": "color-background"})
    made.override_by_name("phase", [background, DynamicConfigValue("mappings", _color_phases())])
    link = {"title": "Open the training's dashboard", "url": TRAINING_LINK}
    made.override_by_name("training", [DynamicConfigValue("links", [link])])


def _plot_over_rounds(made: trend.Panel) -> None:
    """A label is text, but the x axis needs ascending numbers."""
    number = {"targetField": "round", "destinationType": "number"}
    steps: dict[str, object] = {
        "convertFieldType": {"conversions": [number]},
        "sortBy": {"sort": [{"field": "round"}]},
        "filterFieldsByName": {"include": {"names": ["round", "Value"]}},
    }
    for name, options in steps.items():
        made.with_transformation(DataTransformerConfig(id_val=name, options=options))
    made.x_field("round").show_points(kinds.VisibilityMode.ALWAYS)


def _lines(made: timeseries.Panel, panel: panels.Panel) -> None:
    made.line_width(1).fill_opacity(40 if panel.stacked else 10)
    if panel.stacked:
        made.stacking(common.StackingConfig().mode(kinds.StackingMode.NORMAL).group("A"))
    made.tooltip(common.VizTooltipOptions().mode(kinds.TooltipDisplayMode.MULTI))
    for name in panel.right:
        axis = DynamicConfigValue(id_val="custom.axisPlacement", value="right")
        made.override_by_name(name, [axis, DynamicConfigValue(id_val="unit", value="short")])


def files() -> dict[str, str]:
    return {
        f"charts/fedtrain/dashboards/{name}.json": json.dumps(
            page.build(), cls=JSONEncoder, indent=1, ensure_ascii=False
        )
        + "\n"
        for name, page in (("training", training()), ("operator", operator()))
    }
