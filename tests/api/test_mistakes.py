"""A manifest that is known to be wrong is refused everywhere, unless its training has started."""

import json

import pytest

from fedoperator.api import API_VERSION
from fedoperator.api.pod_defaults import BUILT_IN
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.api.validation import mistakes
from fedoperator.cli import main
from fedoperator.rounds.jobs import admission
from fedoperator.rounds.status import training_status
from fedtrain.contract import VERSION
from tests.support.rounds.simulator import START, a_cluster

DATA = {"files": ["*.jsonl"], "holdOut": 0.1}
RECIPE = {"name": "SFT", "data": DATA}
NORTH, SOUTH = ({"name": name, "data": {"claimName": name}} for name in ("north", "south"))
SPEC = {
    "rounds": 3,
    "model": {"base": {"claimName": "base"}},
    "exchange": {"size": "1Gi"},
    "evaluation": {},
    "recipe": RECIPE,
    "trainer": {"image": "recipes:1", "resources": {"limits": {"nvidia.com/gpu": 4}}},
    "participants": [NORTH, SOUTH],
}
FEDNOVA = {"strategy": {"name": "FedNova"}}
CLASSIFIER = {"recipe": RECIPE | {"name": "TextClassification", "labels": ["urgent", "routine"]}}
SCRIPT = {"recipe": None}
BEST = {"result": "Best", "keep": {"metric": "loss"}}
LOCAL_LAYERS = {"exchange": {"size": "1Gi", "exclude": ["head"]}}
OF_SOUTH = "spec.participants[1].trainer.resources"


def limited(**limits):
    return {"resources": {"limits": limits}}


def common(limits):
    return {"trainer": {"image": "recipes:1", **limited(**limits)}}


def south(**fields):
    return {"participants": [NORTH, SOUTH | fields]}


def stop(metric, target):
    return {"stop": {"metric": metric, "target": target}}


def find_fields(**changes):
    spec = TrainingSpec.model_validate(SPEC | changes)
    return [mistake.field for mistake in mistakes.find(spec, for_cluster=True)]


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({}, None),
        (FEDNOVA, "spec.strategy"),
        ({"strategy": {"name": "SCAFFOLD"}}, "spec.strategy"),
        ({"strategy": {"name": "FedProx"}}, None),
        (FEDNOVA | SCRIPT, None),
        (FEDNOVA | {"rounds": 0}, None),
        (south(recipe={"templates": {"prompt": "{note} {completion}"}}), "spec.recipe"),
        (common({"google.com/tpu": 4}), "spec.trainer.resources"),
        (common({"gpu.intel.com/i915": 1, "nvidia.com/gpu": 1}), None),
        (south(trainer=limited(**{"google.com/tpu": 4})), OF_SOUTH),
        (south(trainer=limited(memory="64Gi")), OF_SOUTH),
        (south(trainer={"resources": {"requests": {"cpu": 8}}}) | SCRIPT, OF_SOUTH),
        (south(trainer=limited(**{"nvidia.com/gpu": 1})), None),
        (south(trainer=limited(**{"nvidia.com/gpu": 0})), None),
        (south(trainer=limited(**{"amd.com/gpu": 4})), None),
        (south(trainer={"nodes": 2}), None),
        (south(trainer=limited(memory="64Gi")) | common({"example.com/fuse": 1}), None),
        ({"keep": {"metric": "bleu"}}, "spec.keep.metric"),
        ({"keep": {"metric": "bleu"}} | SCRIPT, None),
        ({"keep": {"metric": "bleu"}, "evaluation": None}, None),
        ({"keep": {"metric": "tool_call_accuracy"}}, None),
        (stop("chrf", 50), "spec.stop.metric"),
        (stop("chrf", 50) | {"recipe": RECIPE | {"maxNewTokens": 8}}, None),
        (stop("memorization_auc", 0.6), "spec.stop.metric"),
        (stop("memorization_auc", 0.6) | {"evaluation": {"memorization": {}}}, None),
        (stop("accuracy", 90), "spec.stop.target"),
        (stop("accuracy", 1), None),
        (stop("loss", 2), None),
        (stop("macro_f1", 90) | CLASSIFIER, "spec.stop.target"),
        (stop("accuracy", 90) | SCRIPT, None),
        (BEST | LOCAL_LAYERS, "spec.result"),
        (BEST | LOCAL_LAYERS | SCRIPT, None),
        (LOCAL_LAYERS, None),
    ],
)
def test_only_what_is_certainly_wrong_is_a_mistake(changes, field):
    assert find_fields(**changes) == ([field] if field else [])


@pytest.mark.parametrize(
    ("templates", "columns", "reveals"),
    [
        ({"text": "{note} {Triage level}"}, {"label": "triage_level"}, True),
        ({"text": "{note} {visit.triage}"}, {"label": "visit.triage"}, True),
        ({"prompt": "{q}"}, {"completion": "q.1"}, False),
        ({"text": "{visit.note}"}, {"label": "visit.triage"}, False),
        ({"text": "{note} {label}"}, {}, False),  # a plain text has no answer
        ({"prompt": "{note} {completion}"}, {}, True),
        ({"prompt": "{q} {a}", "completion": "It is {a}."}, {}, True),
        ({"prompt": "{q}", "completion": "{q}: {a}"}, {}, False),
    ],
)
def test_a_template_must_not_reveal_the_answer(templates, columns, reveals):
    recipe = CLASSIFIER["recipe"] if "label" in columns else RECIPE
    data = DATA | {"templates": templates, "columns": columns}
    assert find_fields(recipe=recipe | {"data": data}) == (["spec.recipe"] if reveals else [])


@pytest.mark.parametrize("recipe", [RECIPE, RECIPE | {"maxNewTokens": 8}])
def test_only_metrics_that_are_accepted_are_suggested(recipe):
    spec = TrainingSpec.model_validate(SPEC | {"recipe": recipe, "keep": {"metric": "f1"}})
    (mistake,) = mistakes.find(spec, for_cluster=True)
    suggested = mistake.message.partition("use one of ")[2].split(", ")
    assert ("chrf" in suggested) == ("maxNewTokens" in recipe)
    assert not any(find_fields(recipe=recipe, keep={"metric": name}) for name in suggested)


def write_manifest(folder, **changes):
    header = {"apiVersion": API_VERSION, "kind": "FederatedTraining", "metadata": {"name": "a"}}
    (file := folder / "a.yaml").write_text(json.dumps(header | {"spec": SPEC | changes}))
    return str(file)


@pytest.mark.parametrize("flags", [[], ["--cluster"], ["--output=json"]])
def test_validate_refuses_a_mistake(flags, tmp_path, capsys):
    assert main.main(["validate", write_manifest(tmp_path), *flags]) == 0
    assert main.main(["validate", write_manifest(tmp_path, **FEDNOVA), *flags]) == 1
    assert capsys.readouterr().out.count("cannot use FedNova") == 1


def test_run_refuses_a_mistake_before_it_stores_the_training(tmp_path, capsys):
    out = tmp_path / "out"
    assert main.main(["run", write_manifest(tmp_path, **FEDNOVA), f"--out={out}"]) == 1
    assert "spec.strategy: " in capsys.readouterr().err
    assert not (out / "training.yaml").exists()


def test_a_rule_for_clusters_spares_a_local_run(monkeypatch, tmp_path):
    monkeypatch.setattr(mistakes, "CLUSTER_RULES", (lambda spec: [("spec.seed", "is wrong")],))
    assert main.main(["validate", write_manifest(tmp_path)]) == 0
    assert main.main(["validate", write_manifest(tmp_path), "--cluster"]) == 1


@pytest.mark.parametrize(
    ("status", "reasons"), [({}, ["InvalidSpec"]), ({"started_at": START}, []), ({"round": 2}, [])]
)
def test_the_operator_refuses_only_a_training_that_has_not_started(status, reasons):
    spec = TrainingSpec.model_validate(SPEC | FEDNOVA)
    training = Training(name="a", namespace="default", uid="0", generation=1, spec=spec)
    training = training.replace(status=training.status.replace(**status))
    assert [one.reason for one in admission.find_problems(training, BUILT_IN)] == reasons


def test_a_training_never_changes_the_version_that_started_it(monkeypatch):
    cluster = a_cluster()
    assert not cluster.training.status.is_from_before_0_11
    cluster.settle()
    monkeypatch.setattr(training_status, "VERSION", "99.0.0")
    status = cluster.succeed_all().settle().training.status
    assert (status.started_with, status.is_from_before_0_11) == (VERSION, False)
    cluster.training = cluster.training.replace(status=status.replace(started_with=None))
    assert cluster.succeed_all().settle().training.status.is_from_before_0_11
