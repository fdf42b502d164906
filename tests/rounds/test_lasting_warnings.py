"""Every kind of lasting warning reaches every view, and each view says it once."""

import html
import re
import warnings
from dataclasses import dataclass, field

import pytest
import yaml

from fedoperator.api import API_VERSION
from fedoperator.api.base import Condition
from fedoperator.api.round_status import AggregationStats, Range
from fedoperator.cli import main
from fedoperator.cli.commands import describe
from fedoperator.cli.commands.watch.render import ProgressPrinter
from fedoperator.client.training_reader import Source
from fedoperator.local.console import Console
from fedoperator.notebook.run import Run
from fedoperator.report.pages import page
from fedoperator.rounds.status import events
from fedoperator.rounds.status.warnings import of_round, of_spec, of_training
from fedtrain.contract import SCRIPT_WARNINGS
from tests.support.rounds.simulator import START, a_cluster, a_training

RECIPE = {"name": "SFT", "data": {"files": ["*.jsonl"], "holdOut": 0.1}, "epochs": 1}
TRAINER = {"image": "digits:1", "command": ["python", "train.py"]}
WITH_SCRATCH = [{"name": name, "scratch": {"claimName": name}} for name in ("north", "south")]
EVALUATED = {"evaluation": {"by": "Participants"}}

SPECS = {
    "SpecMistake": {"recipe": RECIPE, "strategy": {"name": "FedNova"}},
    "RanksGuessed": {
        "trainer": TRAINER | {"resourceClaims": [{"name": "a", "resourceClaimTemplateName": "b"}]}
    },
    "OverrideDrops": {
        "trainer": TRAINER | {"args": ["--mnist", "/data"]},
        "participants": [{"name": "north", "trainer": {"args": ["--part=0"]}}, {"name": "south"}],
    },
    "MetricDirection": {"evaluation": {"by": "Participants", "lessIsBetter": ["accuracy"]}},
    "ScoreSettings": {
        **EVALUATED,
        "result": "Best",
        "keep": {"metric": "accuracy"},
        "exchange": {"size": "1Gi", "exclude": ["head"]},
        "participants": WITH_SCRATCH,
    },
    "FineTuningNeedsScratch": {"personalization": {"fineTune": {}}},
    "ManyEpochs": {
        "recipe": RECIPE,
        "participants": WITH_SCRATCH,
        "personalization": {"fineTune": {"parameters": {"epochs": 3}}},
    },
}


def with_condition(kind, reason):
    fields = {"status": "True", "last_transition_time": START, "message": "it has gone wrong"}
    condition = Condition(type=kind, reason=reason, **fields)
    return lambda status: status.replace(conditions=[*status.conditions, condition])


STATUSES = {
    "OutputWarning": with_condition("OutputWarning", "OutputExists"),
    "TargetUnconfirmed": lambda status: status.replace(unconfirmed_target="south has no score"),
    "NothingRanked": lambda status: status.replace(result=None),
}


def with_tasks(role, **changes):
    def change(status):
        first, *others = getattr(status, role)
        return status.replace(**{role: [first.replace(**changes), *others]})

    return change


def with_stats(**stats):
    return lambda status: status.replace(measured=AggregationStats(**stats))


def with_all(role, **changes):
    return lambda status: status.replace(
        **{role: [task.replace(**changes) for task in getattr(status, role)]}
    )


REPORTED = ("ReferenceDiffers", "NoImages", "RecordsRepeated", *SCRIPT_WARNINGS)
ROUNDS = {
    **{reason: with_tasks("participants", reason=reason) for reason in REPORTED},
    "OlderTrainer": with_stats(older_trainers=["north"]),
    "NothingTrained": with_stats(norms=Range(least=0, median=0, most=0)),
    "NormBoundTight": with_stats(mean_norm=0.9, norm_bound=1),
    "NormBoundWide": with_stats(mean_norm=0.001, norm_bound=1, rounding_error=0.001),
    "SameUpdates": with_all("participants", digest=f"sha256:{'a' * 64}"),
    "NotFinite": with_tasks("evaluation", not_finite=["loss"]),
    "MetricMissing": lambda status: status.replace(metrics={"acuracy": 0.5}),
    "CountsUnusable": with_tasks("evaluation", counts=True),
    "MeanUnweighted": with_all("evaluation", samples=1),
}
RANKED = EVALUATED | {"keep": {"best": 1, "metric": "accuracy"}, "result": "Best"}
CASES = {**SPECS, **STATUSES, **ROUNDS}


def test_every_kind_has_a_case():
    assert CASES.keys() == {of_spec.MISTAKE, *of_spec.KINDS, *of_training.KINDS, *of_round.KINDS}


@dataclass
class Stored(Source):
    training: object
    rounds: dict = field(default_factory=dict)
    location = "in memory"

    def get_training(self):
        return self.training

    def get_round(self, training, number):
        return self.rounds.get(number)

    def list_rounds(self, training):
        return list(self.rounds.values())

    def list_events(self):
        return []


class FinishedRun(Run):
    def _is_finished(self):
        return True

    _wait_for_change = _model_path = None


def build_case(kind):
    """A finished training with the warning in both rounds, and all its events."""
    cluster = a_cluster(**{"participants": 2, "rounds": 2} | SPECS.get(kind, RANKED))
    while not cluster.settle().training.status.terminal:
        cluster.succeed_all()
    training = cluster.training
    rounds = {rnd.spec.round: rnd for rnd in cluster.rounds.values()}
    if kind in SPECS:
        return Stored(training, rounds), cluster.events
    status = STATUSES.get(kind, lambda same: same)(training.status)
    for number in (1, 2) if kind in ROUNDS else ():
        rounds[number] = rounds[number].replace(status=ROUNDS[kind](rounds[number].status))
    before = training.replace(status=training.status.replace(phase="Training", metrics={}))
    found = events.build_events(before, status, {}, rounds)
    return Stored(training.replace(status=status), rounds), found


def show_views(stored, posted, capsys):
    training, records = stored.training, stored.list_rounds(stored.training)
    shown = {"describe": "\n".join(describe.summarize(training, records, "", "digits", False))}
    shown["events"] = "\n".join(event.message for event in posted if event.warning)
    console = Console()
    for event in posted:
        console.print_event(event)
    shown["run"] = capsys.readouterr().err
    printer = ProgressPrinter(Console(), stored.get_round, list_rounds=stored.list_rounds)
    printer.update(training)
    shown["watch"] = capsys.readouterr().err
    shown["report"] = html.unescape(re.sub("<[^>]*>", "", page.render(training, records)))
    shown["notebook"] = html.unescape(re.sub("<[^>]*>", "", FinishedRun(stored)._repr_html_()))
    with warnings.catch_warnings(record=True) as given:
        warnings.simplefilter("always")
        FinishedRun(stored).wait()
    shown["a notebook's loop"] = "\n".join(str(one.message) for one in given)
    return shown


def show_commands(kind, tmp_path, capsys):
    spec = a_training(**{"participants": 2, "rounds": 2} | SPECS[kind]).spec.to_dict()
    if "recipe" in spec:
        del spec["trainer"]["command"]
        spec["model"] = {"base": {"claimName": "base"}}
        for participant in spec["participants"]:
            participant["data"] = {"claimName": participant["name"]}
    header = {"apiVersion": API_VERSION, "kind": "FederatedTraining", "metadata": {"name": "a"}}
    (file := tmp_path / "a.yaml").write_text(yaml.safe_dump(header | {"spec": spec}))
    shown = {}
    no_cluster = f"--kubeconfig={tmp_path / 'none'}"
    commands = [["validate"], ["plan", "--parameters=1M"]]
    if kind != of_spec.MISTAKE:  # `apply` first asks the cluster whether the training has started
        commands.append(["apply", no_cluster])
    for command, *flags in commands:
        main.main([command, str(file), *flags])
        shown[command] = "".join(capsys.readouterr())
    return shown


def normalize(text):
    """Views wrap lines, set code in other type, and may name another of the rounds."""
    return re.sub(r"round\d", "round", re.sub(r"[\s`]", "", text))


@pytest.mark.parametrize("kind", CASES)
def test_every_view_gives_the_warning_once(kind, tmp_path, capsys):
    stored, posted = build_case(kind)
    reason = "OutputExists" if kind == "OutputWarning" else kind
    found = of_training.list_warnings(stored.training, stored.rounds.values())
    (message,) = [warning.message for warning in found if warning.reason == reason]
    shown = show_views(stored, posted, capsys)
    assert f"{reason}: " in shown["run"]
    if kind in SPECS:
        shown |= show_commands(kind, tmp_path, capsys)
    counts = {view: normalize(text).count(normalize(message)) for view, text in shown.items()}
    assert counts == dict.fromkeys(shown, 1)


def test_a_live_view_gives_the_warning_of_a_training_that_only_evaluates(capsys):
    cluster = a_cluster(2, rounds=0).settle()
    stored = Stored(cluster.training)
    printer = ProgressPrinter(Console(), stored.get_round, list_rounds=stored.list_rounds)
    printer.update(cluster.training)
    while not cluster.settle().training.status.terminal:
        cluster.succeed_all()
    stored.training, rnd = cluster.training, cluster.round(0)
    stored.rounds[0] = rnd.replace(status=ROUNDS["NotFinite"](rnd.status))
    printer.update(cluster.training)
    assert "NotFinite: " in capsys.readouterr().err
    with pytest.warns(UserWarning, match="NotFinite"):
        FinishedRun(stored).wait()


def test_an_edit_gets_the_warning_that_it_causes_in_an_evaluated_round():
    cluster = a_cluster(2, **RANKED).in_round(2).succeed_all()
    cluster.edit_spec(stop={"metric": "acuracy", "patience": 5})
    assert "MetricMissing" in [event.reason for event in cluster.settle().events]


@pytest.mark.parametrize("kind", SPECS)
def test_only_warnings_about_clusters_stay_out_of_a_local_run(kind):
    training = a_training(**{"participants": 2, "rounds": 2} | SPECS[kind])
    local = of_training.list_warnings(training.replace(namespace="local"), [])
    is_about_clusters = kind == "FineTuningNeedsScratch"
    assert any(warning.reason == kind for warning in local) != is_about_clusters


@pytest.mark.parametrize(
    ("common", "own", "lost"),
    [
        (["--rate", "-0.1", "-v", "--data=a b"], ["--part", "0"], "--rate, -v, --data;"),
        (["--rate", "0.1"], ["--rate=0.2"], None),
        (["--rate", "0.1"], [], None),
        (["input.csv", "--a title"], ["other.csv"], None),
    ],
)
def test_a_common_flag_that_a_participants_args_lack_is_named(common, own, lost):
    participants = [{"name": "north", "trainer": {"args": own}}, {"name": "south"}]
    spec = a_training(participants, trainer=TRAINER | {"args": common}).spec
    messages = [warning.message for warning in of_spec.list_warnings(spec)]
    assert [f"drops {lost}" in message for message in messages] == ([True] if lost else [])
