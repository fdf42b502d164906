"""Tests that Prometheus accepts all alerts, and that each alert fires in time, stops again, and has
a runbook.
"""

import re
import subprocess

import pytest
import yaml

from tests.support.chart.documents import CHART, ROOT, only

RULES = CHART / "alerts" / "rules.yaml"
TESTS = ROOT / "tests" / "chart" / "alerts_test.yaml"
PAGE = "docs/how-to/monitoring.md"
ALERTS = {
    rule["alert"]: rule
    for group in yaml.safe_load(RULES.read_text())["groups"]
    for rule in group["rules"]
}

OF_PROCESSES = ("FedtrainOperatorNotReconciling", "FedtrainGatewayDown")
"""Alerts about a process of fedtrain, not about a single training."""


@pytest.mark.thorough
def test_every_alert_fires_in_time_and_ends(promtool, tmp_path):
    file = tmp_path / "alerts.yaml"
    file.write_text(TESTS.read_text().replace("RULES", str(RULES)))
    result = subprocess.run([promtool, "test", "rules", file], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_a_round_that_waits_in_a_queue_alerts_only_after_a_day(promtool, tmp_path):
    series = {
        'fedtrain_training_reason{reason="Queued"}': 1,
        "fedtrain_round_started_timestamp_seconds": 0,
        'fedtrain_round_duration_seconds{phase="Training"}': 60,
    }
    stuck = 'count(ALERTS{alertname="FedtrainRoundStuck"}) or vector(0)'
    case = {
        "interval": "1h",
        "input_series": [{"series": name, "values": f"{n}x26"} for name, n in series.items()],
        "promql_expr_test": [
            {"expr": stuck, "eval_time": time, "exp_samples": [{"labels": "{}", "value": count}]}
            for time, count in (("23h", 0), ("25h", 1))
        ],
    }
    file = tmp_path / "queue.yaml"
    tests = {"rule_files": [str(RULES)], "evaluation_interval": "1h", "tests": [case]}
    file.write_text(yaml.safe_dump(tests))
    result = subprocess.run([promtool, "test", "rules", file], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_every_alert_is_tested_before_while_and_after_it_fires():
    tested: dict[str, list[str]] = {name: [] for name in ALERTS}
    for test in yaml.safe_load(TESTS.read_text())["tests"]:
        for one in test["alert_rule_test"]:
            tested[one["alertname"]].append("fires" if one.get("exp_alerts") else "silent")
    for name, states in tested.items():
        first = states.index("fires")
        assert "silent" in states[first:], f"{name} never ends"
        assert "silent" in states[:first] or name == "FedtrainExchangeNearlyFull", name


def test_prometheus_accepts_the_rules(promtool):
    result = subprocess.run([promtool, "check", "rules", RULES], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_every_alert_has_its_runbook_and_every_runbook_its_alert():
    assert set(re.findall(r"^### (Fedtrain\w+)$", (ROOT / PAGE).read_text(), re.M)) == set(ALERTS)
    for name, rule in ALERTS.items():
        assert rule["annotations"]["runbook"] == f"{PAGE}#{name.lower()}"


def test_every_alert_names_its_severity_and_its_training():
    for name, rule in ALERTS.items():
        assert rule["labels"]["severity"] in ("warning", "critical")
        assert rule["annotations"]["summary"].endswith(".")
        about = rule["annotations"]["description"]
        if name not in OF_PROCESSES:
            assert "$labels.namespace" in about, name
            assert "$labels.training" in about, name


def test_the_chart_renders_the_alerts_only_if_asked_for(rendered):
    assert not [d for d in rendered() if d["kind"] == "PrometheusRule"]
    asked = {"metrics.prometheusRule": {"enabled": True, "labels": {"release": "prometheus"}}}
    rule = only(rendered(asked), "PrometheusRule")
    assert [one["alert"] for one in rule["spec"]["groups"][0]["rules"]] == list(ALERTS)
    assert rule["metadata"]["labels"]["release"] == "prometheus"


def render_rules(rendered, **values) -> dict[str, dict]:
    rule = only(rendered({"metrics.prometheusRule.enabled": True, **values}), "PrometheusRule")
    return {one["alert"]: one for one in rule["spec"]["groups"][0]["rules"]}


def test_a_release_alerts_only_about_its_own_namespaces(rendered, promtool, tmp_path):
    rules = render_rules(rendered, **{"watch.namespace": "team"})
    for name, rule in rules.items():
        is_own = name == "FedtrainOperatorNotReconciling"
        wanted = '{namespace=~"fedtrain-system|"' if is_own else '{namespace="team"'
        selectors = re.findall(r"fedtrain_\w+([^,}]{0,40})", rule["expr"])
        assert set(selectors) == {wanted}, name
    file = tmp_path / "rules.yaml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "team", "rules": list(rules.values())}]}))
    result = subprocess.run([promtool, "check", "rules", file], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr

    everywhere = render_rules(rendered, **{"watch.clusterWide": True})
    assert everywhere["FedtrainRoundStuck"] == ALERTS["FedtrainRoundStuck"]


def test_an_alert_has_a_link_only_if_the_chart_knows_where_the_runbooks_are(rendered):
    assert not any("runbook_url" in one["annotations"] for one in render_rules(rendered).values())
    page = "https://git.example.com/fedtrain/monitoring.md"
    for name, rule in render_rules(rendered, **{"metrics.prometheusRule.runbookUrl": page}).items():
        assert rule["annotations"]["runbook_url"] == f"{page}#{name.lower()}"
