"""Writes the panels of `generate.panels` as two dashboards, with Grafana's Python library."""

import json
from collections.abc import Mapping
from typing import Any

from grafana_foundation_sdk.builders import (
    bargauge,
    common,
    dashboard,
    gauge,
    prometheus,
    stat,
    statetimeline,
    timeseries,
    trend,
)
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import common as kinds
from grafana_foundation_sdk.models.dashboard import (
    DashboardCursorSync,
    DataSourceRef,
    DataTransformerConfig,
    DynamicConfigValue,
    FieldColorModeId,
    VariableOption,
    VariableRefresh,
    VariableSort,
)
from grafana_foundation_sdk.models.prometheus import PromQueryFormat

from generate import panels

SOURCE = DataSourceRef(type_val="prometheus", uid="${datasource}")
BUILDERS: Mapping[str, Any] = {
    "timeseries": timeseries.Panel,
    "stat": stat.Panel,
    "gauge": gauge.Panel,
    "bargauge": bargauge.Panel,
    "trend": trend.Panel,
    "statetimeline": statetimeline.Panel,
}
ROUND_PUBLISHED = f"max(changes(fedtrain_global_model_round{panels.OF_TRAINING}[1m])) > 0"
"""Query for the times at which a round was published; all panels of a training mark these times."""


def training() -> dashboard.Dashboard:
    page = _page("training", "fedtrain: a training", panels.TRAINING)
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
    return _page("operator", "fedtrain: the operator", panels.OPERATOR)


def _page(
    uid: str, title: str, rows: Mapping[str, tuple[panels.Panel, ...]]
) -> dashboard.Dashboard:
    page = dashboard.Dashboard(title).uid(f"fedtrain-{uid}").tags(["fedtrain"])
    page.refresh("10s").time("now-1h", "now").tooltip(DashboardCursorSync.CROSSHAIR)
    source = dashboard.DatasourceVariable("datasource").label("Data source").type("prometheus")
    page.with_variable(source)
    number = 0
    for row, inside in rows.items():
        page.with_row(dashboard.Row(row))
        for panel in inside:
            number += 1
            page.with_panel(_panel(panel).id(number))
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
        if panel.kind == "trend":
            query.format(PromQueryFormat.TABLE)
        once = panel.kind in ("stat", "gauge", "bargauge", "trend")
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
    if panel.kind == "gauge":
        made.max(1)
    if panel.kind == "stat":
        made.graph_mode(kinds.BigValueGraphMode.NONE).color_mode(kinds.BigValueColorMode.NONE)
        if panel.named:
            made.text_mode(kinds.BigValueTextMode.NAME)
    if panel.kind in ("timeseries", "statetimeline"):
        legend_below = common.VizLegendOptions().show_legend(True)
        legend_below.display_mode(kinds.LegendDisplayMode.LIST)
        made.legend(legend_below.placement(kinds.LegendPlacement.BOTTOM))
    if panel.kind == "timeseries":
        _lines(made, panel)
    if panel.kind == "trend":
        _plot_over_rounds(made)
    return made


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
