"""The dashboards query only series that the operator and the gateway export."""

import json
import re
import subprocess
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import get_args

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from devcluster.dashboard_queries import PAGES, expressions, list_panels
from fedoperator.__main__ import Operator
from fedoperator.api.activity import Activity, TaskActivity
from fedoperator.api.base import GlobalModel
from fedoperator.api.baseline_status import Baselines, ParticipantScores, Scores
from fedoperator.api.guarantee import GuaranteeStatus
from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.round_status import Accelerators, AggregationStats, Range, RoundStatus
from fedoperator.api.status import PastEvaluation, Phase, TrainingStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.controller.metrics.registry import OperatorMetrics, TrainingSnapshot
from fedoperator.controller.settings import Settings
from fedoperator.sites.gateway.metrics import GatewayMetrics
from generate import metrics as reference
from tests.support.chart import grafana_schema
from tests.support.chart.documents import only
from tests.support.chart.expected import SILENT_PANELS
from tests.support.rounds.simulator import a_cluster, sealed, sharing_noise, with_a_budget

NOW = datetime(2026, 11, 23, tzinfo=UTC)


def a_round(number: int, **status: object) -> FederatedRound:
    return FederatedRound(
        name=f"digits-{number:05d}",
        uid="u",
        resource_version="1",
        spec=RoundSpec(training="digits", round=number, invited=["north"]),
        status=RoundStatus(**status),
    )


def a_training_that_shows_everything() -> TrainingSnapshot:
    north = TaskStatus(
        name="north",
        state="Accepted",
        samples=100,
        weight=1.0,
        seconds=3.0,
        failures=1,
        norm=1.0,
        cosine=1.0,
        metrics={"loss": 0.5},
        epsilon=1.5,
    )
    of_all = Range(least=1, median=1, most=1)
    measured = AggregationStats(
        bytes=1, norms=of_all, cosines=of_all, exchange_free=1, exchange_size=2, seconds=1
    )
    published = a_round(
        1,
        phase="Published",
        participants=[north],
        evaluation=[north],
        measured=measured,
        durations={"Training": 4},
        accelerators=Accelerators(held=2, used=1),
    )
    lost = TaskStatus(name="south", state="Failed", reason="ScriptFailed")
    current = a_round(2, participants=[lost], started_at=NOW)
    past = RoundSpec(
        training="digits",
        round=2,
        invited=["south"],
        losing={"south": 1},
        quarantined={"east": 3},
        epsilon={"north": 1.5},
    )
    records = (published, current.model_copy(update={"spec": past}))
    scores = {"together": {"accuracy": 0.9}}
    status = TrainingStatus(
        score="accuracy=0.9",
        evaluations=[PastEvaluation(round=1, metrics={"accuracy": 0.9})],
        baselines=Baselines(
            round=1, participants=[ParticipantScores(name="north", **scores)], mean=Scores(**scores)
        ),
        phase="Blocked",
        reason="ImagePullFailed",
        round=1,
        started_at=NOW,
        global_model=GlobalModel(round=1, path="global/1/1/model.safetensors", digest="0"),
        evaluated_round=1,
        metrics={"accuracy": 0.9},
        guarantee=GuaranteeStatus(caveat="4.67 against the coordinator", epsilon=4.67),
    )
    figures = dict.fromkeys(("step", "total", "loss", "speed", "gpu_memory"), 1)
    task = TaskActivity(name="north", role="train", round=2, stage="Training", **figures)
    task = task.replace(unit="Tokens", ends_at=NOW, advanced_at=NOW)
    activity = Activity(updated_at=NOW, round_ends_at=NOW, ends_at=NOW, tasks=[task])
    return TrainingSnapshot(
        status=status,
        rounds=10,
        records=records,
        activity=activity,
        budget=3,
        second_total=8,
        training=a_cluster().training.replace(status=status),
    )


@pytest.fixture
async def exported() -> dict[str, set[str]]:
    """The metrics that operator and gateway export after events of every kind: metric → names of
    its labels.
    """
    transport, watched = SimpleNamespace(), SimpleNamespace()
    settings = Settings(controller_image="controller:1", lease_namespace="fedtrain-system")
    operator = Operator(settings, transport, watched)
    telemetry = operator._metrics
    telemetry.set_training(("hospitals", "digits"), a_training_that_shows_everything())
    telemetry.observe_reconcile(0.1, failure_reason="Conflict")
    telemetry.observe_wait(0.1, is_retry=True)
    telemetry.observe_request("GET", "jobs", "200", 0.1)
    gateway = GatewayMetrics(lambda: ["Away"])
    gateway.count(200, 1, 1)
    text = telemetry.render().decode() + (await gateway.render()).decode()
    found: dict[str, set[str]] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            found.setdefault(sample.name, set()).update(sample.labels)
    return found


EVERYTHING = list(expressions("hospitals", "digits"))
OF_PODS = [one for one in EVERYTHING if re.search("DCGM_|container_", one.text)]
ASKED = [one for one in EVERYTHING if one not in OF_PODS]


@pytest.mark.linux  # for the process_* metrics
def test_every_expression_reads_series_that_are_exported(exported):
    for expression in ASKED:
        assert expression.metrics, expression
        assert expression.metrics <= exported.keys(), expression


@pytest.mark.linux  # for the process_* metrics
def test_every_legend_shows_labels_that_are_there(exported):
    of_the_scrape = {"instance", "job"}
    for expression in ASKED:
        labels = set.union(*(exported[name] for name in expression.metrics)) | of_the_scrape
        added = set(re.findall(r'label_replace\(.*?\), "(\w+)"', expression.text))
        assert expression.labels <= labels | added, expression


def test_every_series_is_shown_somewhere(exported):
    shown = set.union(*(expression.metrics for expression in ASKED))
    ours = {name for name in exported if name.startswith("fedtrain_")}
    parts_of_histograms = {n for n in ours if n.endswith(("_sum", "_count"))}
    hidden = ", ".join(sorted(ours - parts_of_histograms - shown))
    assert not hidden, f"no panel shows {hidden}; add one in generate/*_panels.py"
    assert ours - parts_of_histograms == {n for n in shown if n.startswith("fedtrain_")}


def test_the_reference_lists_exactly_the_metrics_that_are_exported(exported):
    ours = {name for name in exported if name.startswith("fedtrain_")}
    families = {re.sub("_(bucket|sum|count)$", "", name) for name in ours}
    listed = {name for name, *_ in (*reference.rows(), *reference.gateway_rows())}
    assert families == {name for name in listed if name.startswith("fedtrain_")}


def test_only_the_expected_panels_need_a_budget_a_gpu_or_another_exporter(exported):
    available = {name for name in exported if not re.search("_epsilon|_gpu_memory_", name)}
    asked = list(expressions("hospitals", "digits", pages=PAGES[:1]))
    silent = {one.panel for one in asked if not one.metrics & available}
    # The check of memorization has no metrics of its own, only values of a label.
    silent |= {one.panel for one in asked if "evaluation.memorization" in one.empty}
    assert silent == SILENT_PANELS


@pytest.mark.parametrize(
    "make",
    [
        lambda: with_a_budget(a_cluster(evaluation={"by": "Participants"})),
        lambda: a_cluster(**sealed()),
        lambda: a_cluster(**sharing_noise()),
    ],
    ids=["budget", "sealed", "shared noise"],
)
def test_a_panel_that_privacy_leaves_empty_says_why(make):
    def export(cluster) -> set[str]:
        cluster.in_round(2)
        metrics, records = OperatorMetrics(), [cluster.round(1), cluster.round(2)]
        metrics.set_training(("a", "b"), TrainingSnapshot.from_training(cluster.training, records))
        families = text_string_to_metric_families(metrics.render().decode())
        return {family.name for family in families if family.samples}

    withheld = export(a_cluster(evaluation={"by": "Participants"})) - export(make())
    withheld |= {f"fedtrain_task_{name}" for name in ("loss", "step", "speed", "gpu_memory_bytes")}
    withheld |= {f"fedtrain_participant_update_{name}" for name in ("norm", "cosine")}
    answered = {one.panel for one in ASKED if not one.metrics & withheld}
    for one in (one for one in ASKED if one.panel not in answered):
        assert re.search("privacy budget|shared noise", one.empty), one


def test_prometheus_understands_every_expression(promtool, tmp_path):
    rules = [{"record": f"asked:{n}", "expr": e.text} for n, e in enumerate(EVERYTHING)]
    file = tmp_path / "rules.yaml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    result = subprocess.run(
        [promtool, "check", "rules", "--lint=none", file], capture_output=True, text=True
    )
    assert result.returncode == 0, result.stdout + result.stderr


def panels():
    for page in PAGES:
        yield from ((page.name, p) for p in list_panels(json.loads(page.read_text())))


def test_every_panel_says_what_it_shows():
    for page, panel in panels():
        assert panel["type"] == "row" or panel.get("description"), (page, panel["title"])


def test_the_data_source_is_whatever_the_user_chooses():
    for page, panel in panels():
        if panel["type"] != "row":
            assert panel["datasource"]["uid"] == "${datasource}", (page, panel["title"])
    variables = [v["name"] for v in json.loads(PAGES[0].read_text())["templating"]["list"]]
    assert variables == ["datasource", "namespace", "training", "metric"]


def test_panels_neither_overlap_nor_leave_the_page():
    taken: dict[tuple[str, int, int], str] = {}
    for page, panel in panels():
        place = panel["gridPos"]
        assert place["x"] + place["w"] <= 24, panel["title"]
        for x in range(place["x"], place["x"] + place["w"]):
            for y in range(place["y"], place["y"] + place["h"]):
                assert taken.setdefault((page, x, y), panel["title"]) == panel["title"]


def find_panel(title: str) -> dict:
    (found,) = (panel for _, panel in panels() if panel["title"] == title)
    return found


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_only_the_first_row_is_open(page):
    rows = [one for one in json.loads(page.read_text())["panels"] if one["type"] == "row"]
    assert [(row["collapsed"], bool(row["panels"])) for row in rows] == [
        (False, False),
        *[(True, True)] * (len(rows) - 1),
    ]


def test_the_table_colors_every_phase_and_links_to_each_training():
    overrides = find_panel("All trainings")["fieldConfig"]["overrides"]
    found = {one["id"]: one["value"] for each in overrides for one in each["properties"]}
    colors = {name: one["color"] for name, one in found["mappings"][0]["options"].items()}
    assert colors.keys() == set(get_args(Phase))
    assert len({colors[name] for name in ("Training", "Blocked", "Failed", "Succeeded")}) == 4
    assert find_panel("Phase")["fieldConfig"]["defaults"]["mappings"] == found["mappings"]
    target = json.loads(PAGES[0].read_text())
    assert found["links"][0]["url"].startswith(f"/d/{target['uid']}?")
    variables = {one["name"] for one in target["templating"]["list"]}
    assert set(re.findall(r"var-(\w+)", found["links"][0]["url"])) <= variables


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_the_pages_fit_grafanas_schema(page):
    document = json.loads(page.read_text())
    assert list(grafana_schema.find_violations(document)) == []
    stat = next(panel for panel in document["panels"] if panel["type"] == "stat")
    stat["options"] |= {"colorMode": "loud", "colour": "red"}
    stat["gridPos"]["w"] = "wide"
    assert len(list(grafana_schema.find_violations(document))) == 3


def test_the_row_for_gpus_and_pods_shows_only_those_of_the_training(promtool, tmp_path):
    own, other = "digits-train-3-north-1-0-abcde", "digits-2-train-3-north-1-0-abcde"
    series = []
    for pod in (own, other):
        where = f'namespace="hospitals",pod="{pod}"'
        renamed = f'namespace="gpu",pod="dcgm",exported_namespace="hospitals",exported_pod="{pod}"'
        series += [
            f'DCGM_FI_DEV_GPU_UTIL{{gpu="0",{where}}}',
            f'DCGM_FI_DEV_FB_USED{{gpu="0",{renamed}}}',
        ]
        for name in ("cpu_usage_seconds_total", "memory_working_set_bytes"):
            # cAdvisor also has a series for the whole pod, which must not count twice.
            series += [
                f'container_{name}{{{where},container="train"}}',
                f"container_{name}{{{where}}}",
            ]
    tests = []
    for one in OF_PODS:
        labels = f'{{pod="{own}"' + (',gpu="0"}' if "DCGM" in one.text else "}")
        expected = {"labels": labels, "value": 1 if "rate(" in one.text else 60}
        tests.append({"expr": one.text, "eval_time": "1m", "exp_samples": [expected]})
    inputs = [{"series": one, "values": "0+15x8"} for one in series]
    file = tmp_path / "test.yaml"
    case = {"interval": "15s", "input_series": inputs, "promql_expr_test": tests}
    file.write_text(yaml.safe_dump({"tests": [case]}))
    result = subprocess.run([promtool, "test", "rules", file], capture_output=True, text=True)
    assert (len(tests), result.returncode) == (4, 0), result.stdout + result.stderr


def test_the_shares_of_the_mean_add_up_to_one_after_a_participant_was_lost():
    cluster = a_cluster(retries=0).in_round(2)
    cluster.fail(cluster.task("south"))
    metrics, records = OperatorMetrics(), [cluster.in_round(3).round(n) for n in (1, 2)]
    metrics.set_training(("a", "b"), TrainingSnapshot.from_training(cluster.training, records))
    families = text_string_to_metric_families(metrics.render().decode())
    (shares,) = (one.samples for one in families if one.name == "fedtrain_participant_weight")
    assert sum(sample.value for sample in shares) == pytest.approx(1)


def test_grafanas_sidecar_finds_the_pages_whole(rendered):
    config = only(rendered(), "ConfigMap", "fedtrain-dashboard")
    assert config["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert config["metadata"]["annotations"] == {"grafana_folder": "fedtrain"}
    found = {name: json.loads(text) for name, text in config["data"].items()}
    assert found == {f"fedtrain-{page.name}": json.loads(page.read_text()) for page in PAGES}


def test_a_plain_training_need_not_answer_a_panel_that_needs_the_check_of_memorization():
    asked = [one for one in expressions("team", "notes") if "memorization_" in one.text]
    assert {one.panel for one in asked if one.is_optional} >= {"Repeated records"}
    assert all(one.is_optional for one in asked if "evaluation.memorization" in one.empty)
    assert not all(one.is_optional for one in asked), "other panels only leave these metrics out"
