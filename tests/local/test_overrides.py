"""`fedtrain run --set` makes a variant without a copy of the manifest."""

import pytest
import yaml

from fedoperator.cli.main import main
from fedoperator.common.errors import UsageError
from fedoperator.local import overrides
from fedoperator.runtime.run_directory import RunDir

MANIFEST = """
spec:
  rounds: 2
  recipe: {steps: 3}
  participants: [{name: a, data: &shared {claimName: x}}, {name: b, data: *shared}]
"""


def apply(*settings):
    document = yaml.safe_load(MANIFEST)
    changed = overrides.apply(document, overrides.parse(settings))
    assert document == yaml.safe_load(MANIFEST)
    return changed["spec"]


@pytest.mark.parametrize(
    ("settings", "field", "value"),
    [
        (["rounds=5", "spec.rounds=6"], "rounds", 6),
        (["recipe.rate=1e-3"], "recipe", {"steps": 3, "rate": 0.001}),
        (["recipe.steps=null", "stop.patience=null"], "recipe", {}),
        (["stop.patience=null"], "stop", "absent"),
        (["weight.by=Uniform"], "weight", {"by": "Uniform"}),
        (["keep.last=1", "keep={best: 2}", "keep.last=3"], "keep", {"best": 2, "last": 3}),
        (["purpose=Route: queue #1, a=b"], "purpose", "Route: queue #1, a=b"),
        (["participants[a]=null"], "participants", [{"name": "b", "data": {"claimName": "x"}}]),
    ],
)
def test_a_value_is_read_as_in_the_manifest(settings, field, value):
    assert apply(*settings).get(field, "absent") == value


def test_a_participant_is_named_and_its_alias_stays():
    participants = apply("participants[a].data.claimName=y")["participants"]
    assert [one["data"]["claimName"] for one in participants] == ["y", "x"]


@pytest.mark.parametrize(
    "setting",
    ["rounds", "rounds=", "=1", "a..b=1", "rounds.x=1", "participants[c].x=1", "a=[1", "suspend=1"],
)
def test_a_setting_that_cannot_apply_is_refused(setting):
    with pytest.raises(UsageError, match=r"^--set"):
        apply(setting)


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ("--set rounds=1", "add --out"),
        ("--set rounds=1 --out out --listen 127.0.0.1:1", "with --listen"),
        ("--set roundz=1 --out out", "spec.roundz"),
    ],
)
def test_a_refused_variant_writes_nothing(federation, monkeypatch, capsys, flags, cause):
    monkeypatch.chdir(federation.of({"a": []}).folder)
    assert main(["run", str(federation.file), *flags.split()]) == 1
    assert cause in capsys.readouterr().err
    assert sorted(path.name for path in federation.folder.iterdir()) == [
        *("federation.yaml", "train.py")
    ]


@pytest.mark.processes
def test_a_run_keeps_its_overrides_until_the_same_command_resumes_it(federation):
    federation.of({"a": []}, rounds=3, suspend=True)
    flags = ("--set=rounds=1", "--set=parameters.lr=0.05")
    assert federation.run(*flags).returncode == 3
    federation.change(suspend=False)
    refused = federation.run(flags[0])
    assert (refused.returncode, "--set parameters.lr=" in refused.stderr) == (1, True)
    assert federation.run(*flags).returncode == 0
    training = RunDir(federation.out).read_training()
    assert (training.status.round, training.spec.parameters) == (1, {"lr": 0.05})
