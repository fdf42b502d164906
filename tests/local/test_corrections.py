"""`fedtrain run` ends at a needed member's mistake, and then takes the corrected manifest."""

import copy
from datetime import UTC, datetime

import pytest

from fedoperator.api.base import truncate_time
from fedoperator.api.status import TrainingStatus
from fedoperator.common.errors import UsageError
from fedoperator.local import start_over
from fedoperator.local.validation import validate_training
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.status import outlook
from fedoperator.runtime.run_directory import RunDir
from tests.support.rounds.simulator import a_cluster
from tests.support.verdicts import a_model

DATA = {"files": ["train.csv"], "holdOut": 0.1, "oneRecordPerPatient": True}
RECIPE = {"name": "TextClassification", "labels": ["card", "refund"], "data": DATA}
NORTH, SOUTH = (
    {"name": name, "data": {"claimName": name}, "scratch": {"claimName": f"{name}-scratch"}}
    for name in ("north", "south")
)
BUDGET = {"privacy": {"budget": {"epsilon": 3, "delta": 1e-5}}}
OWN_COLUMNS = {"participants": [NORTH, SOUTH | {"recipe": {"columns": {"text": "Message"}}}]}
LABEL_MAP = {"recipe": RECIPE | {"data": DATA | {"labelMap": {"cards": "card"}}}}
NEW_LABEL = {"recipe": RECIPE | {"labels": ["card", "refund", "loan"]}}
HOLD_OUT = {"recipe": RECIPE | {"data": DATA | {"holdOut": 0.2, "encoding": "windows-1252"}}}
WRONG_COLUMN = """
import sys
from fedtrain.errors import DataError
from fedtrain import rounds as all_rounds

def rounds(*args, **options):
    for rnd in all_rounds(*args, **options):
        if "--part=-1" in sys.argv or rnd.parameters.get("wrongFor") == rnd.participant:
            raise DataError("ColumnMissing", "train.csv has no column text")
        yield rnd
"""


def a_manifest(**changes):
    base = {"claimName": "base"}
    spec = {"rounds": 3, "model": {"base": base}, "recipe": RECIPE, "participants": [NORTH, SOUTH]}
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    return copy.deepcopy({**about, "metadata": {"name": "banks"}, "spec": spec | changes})


def stopped(*, number=1, phase="Blocked", **changes):
    """A training whose run has ended in a round."""
    now, model = truncate_time(datetime.now(UTC)), a_model(number - 1)
    status = TrainingStatus(round=number, phase=phase, started_at=now, global_model=model)
    return validate_training(a_manifest(**changes), None).model_copy(update={"status": status})


@pytest.mark.parametrize(
    ("failure", "minimum", "others_report", "is_listed"),
    [
        (Failure.DATA, 3, False, True),
        (Failure.DATA, 2, True, False),
        (Failure.CONTRACT, 3, True, True),
        (Failure.CONTRACT, 3, False, False),
        (Failure.COUNTED, 3, True, False),
    ],
)
def test_only_a_needed_members_refusal_ends_the_run(failure, minimum, others_report, is_listed):
    cluster = a_cluster(3, retries=0, quorum={"minimum": minimum}).in_round(1)
    cluster.fail(cluster.task("south"), failure)
    if others_report:
        cluster.succeed(cluster.task("north"))
    found = outlook.list_misconfigured(cluster.settle().training.spec, cluster.round(1))
    assert [task.name for task in found] == ["south"] * is_listed


def test_a_member_for_whom_another_can_stand_in_is_not_needed():
    cluster = a_cluster(3, selection={"fraction": 0.5}, quorum={"minimum": 2}).in_round(1)
    cluster.fail(cluster.active_tasks()[0], Failure.DATA)
    assert not outlook.list_misconfigured(cluster.settle().training.spec, cluster.round(1))


@pytest.mark.parametrize("change", [OWN_COLUMNS, LABEL_MAP])
@pytest.mark.parametrize("number", [1, 3])
def test_a_stopped_training_continues_with_another_reading_of_the_files(change, number):
    old, document = stopped(number=number), a_manifest(**change)
    new = validate_training(document, old, is_stopped=True)
    assert (new.uid, new.generation, new.spec.suspend) == (old.uid, 2, False)
    assert new.spec == validate_training(document, None).spec
    assert not start_over.is_needed(document, old)
    with pytest.raises(UsageError):
        validate_training(document, old)


@pytest.mark.parametrize("change", [NEW_LABEL, HOLD_OUT, {"seed": 7}])
def test_any_other_change_replaces_only_a_stuck_training_without_a_trained_model(change):
    document = a_manifest(**change)
    with pytest.raises(UsageError, match="use a different --out"):
        validate_training(document, stopped(), is_stopped=True)
    assert start_over.is_needed(document, stopped())
    assert start_over.is_needed(document, stopped(phase="Failed"))
    assert not start_over.is_needed(document, stopped(number=2))
    assert not start_over.is_needed(document, stopped(phase="Training"))
    assert not start_over.is_needed(document | {"metadata": {"name": "other"}}, stopped())


@pytest.mark.parametrize(
    "change",
    [{"templates": {"text": "{subject}: {body}"}}, {"columns": {"context": ["subject"]}}],
)
def test_a_correction_does_not_hold_out_records_that_were_trained_on(change):
    document = a_manifest(recipe=RECIPE | {"data": DATA | change})
    with pytest.raises(UsageError, match=r"^spec\.recipe"):
        validate_training(document, stopped(number=3), is_stopped=True)
    assert start_over.is_needed(document, stopped())
    data = {"files": ["train.csv"], "testFiles": ["test.csv"]}
    old = stopped(number=3, recipe=RECIPE | {"data": data})
    document = a_manifest(recipe=RECIPE | {"data": data | change})
    assert validate_training(document, old, is_stopped=True).uid == old.uid


@pytest.mark.promise
def test_a_training_with_a_budget_or_a_site_keeps_its_recipe():
    with pytest.raises(UsageError, match=r"^spec\.recipe"):
        validate_training(a_manifest(**LABEL_MAP, **BUDGET), stopped(**BUDGET), is_stopped=True)
    assert not start_over.is_needed(a_manifest(**NEW_LABEL), stopped(**BUDGET))
    members = [NORTH, {"name": "south", "site": "south"}]
    sites = {"participants": members, "quorum": {"deadline": "3h"}}
    assert not start_over.is_needed(a_manifest(**NEW_LABEL), stopped(**sites))


@pytest.fixture
def refusing(federation):
    script = federation.folder / "train.py"
    text = script.read_text().replace("from fedtrain import rounds\n", WRONG_COLUMN)
    script.write_text(text.replace("args.part", "abs(args.part)"))
    return federation


def test_starting_over_leaves_the_users_own_files(tmp_path):
    own = ["base/config.json", "logs/export.log"]
    moved = ["base/hub/config.json", "logs/tickets-train-1-north-1.log", "status.yaml"]
    for name in (*own, *moved):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    start_over.set_aside(RunDir(tmp_path), "tickets")
    files = {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.is_file()}
    assert files == {*own, *(f"earlier-1/{name}" for name in moved)}


def list_logs(folder, participant):
    return sorted(path.name for path in folder.glob(f"logs/linear-train-1-{participant}-*"))


@pytest.mark.processes
def test_a_corrected_member_joins_the_update_that_was_already_made(refusing):
    spec = {"rounds": 1, "pods": "PerRound", "quorum": {"minimum": 2}}
    ended = refusing.of({"a": [], "b": ["--part=-1"]}, **spec).run("--jobs=1")
    assert ended.returncode == 3
    assert "ColumnMissing" in ended.stderr.splitlines()[-1]
    assert len(list_logs(refusing.out, "b")) == 1
    assert refusing.run().returncode == 3
    assert len(list_logs(refusing.out, "b")) == 2, "a rerun looks at the files again"
    ended = refusing.of({"a": [], "b": ["--part=1"]}, **spec).run()
    assert ended.returncode == 0, ended.stderr
    assert len(list_logs(refusing.out, "a")) == 1


@pytest.mark.processes
def test_a_run_does_not_wait_for_a_slow_member_and_starts_over_with_other_settings(refusing):
    spec = {"rounds": 1, "quorum": {"minimum": 2}}
    refusing.of({"a": ["--sleep=600"], "b": []}, parameters={"lr": 0.1, "wrongFor": "b"}, **spec)
    assert refusing.run("--jobs=4").returncode == 3
    assert refusing.processes == []
    ended = refusing.of({"a": [], "b": []}, **spec).run()
    assert ended.returncode == 0, ended.stderr
    assert "earlier-1" in ended.stderr
    (log,) = (refusing.out / "earlier-1").glob("logs/linear-train-1-b-*")
    assert "train.csv has no column text" in log.read_text()
