"""Sends rounds to a real MLflow server, and reads the values with MLflow's own client."""

import dataclasses
import shutil
import signal
import socket
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from fedoperator.tracking import mlflow, run_data
from fedoperator.tracking.sync import TrackerRejected, catch_up
from tests.support.local.federation import Federation
from tests.support.rounds.flawed_result import finish_flawed
from tests.support.tiers import for_release
from tests.support.tracking.event_files import read
from tests.support.tracking.mlflow_server import runs, steps, track

pytestmark = pytest.mark.processes
NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def a_run(**fields: Any) -> run_data.TrackedRun:
    whole: dict[str, Any] = {
        "uid": "u-1",
        "name": "digits",
        "namespace": "hospitals",
        "experiment": "digits",
        "state": "Running",
        "started_at": NOON,
        "finished_at": None,
        "params": {},
        "tags": {},
    }
    return run_data.TrackedRun(**whole | fields)


def a_step(number: int) -> run_data.Step:
    values = {"global/a": 0.1 * number, "global/b": 1.0, "global/c": 2.0, run_data.STEP_MARKER: 3.0}
    return run_data.Step(number=number, at=NOON, values=values, tags={})


@for_release
def test_a_run_has_the_values_of_its_records(tracked: Federation, client: Any) -> None:
    (run,) = runs(client, "lines")
    records = {record["spec"]["round"]: record["status"] for record in tracked.records}
    assert steps(client, run.info.run_id, "global/loss") == [
        (n, records[n]["metrics"]["loss"]) for n in (1, 2)
    ]
    for name in "ab":
        rows = {n: {p["name"]: p for p in records[n]["participants"]}[name] for n in (1, 2)}
        for series, of in (
            (f"participant/{name}/loss", lambda p: p["metrics"]["loss"]),
            (f"samples/{name}", lambda p: p["samples"]),
            (f"weight/{name}", lambda p: p["weight"]),
            (f"seconds/{name}", lambda p: p["seconds"]),
        ):
            assert steps(client, run.info.run_id, series) == [(n, of(rows[n])) for n in (1, 2)]
    assert steps(client, run.info.run_id, "aggregation/bytes") == [
        (n, records[n]["measured"]["bytes"]) for n in (1, 2)
    ]
    assert [step for step, _ in steps(client, run.info.run_id, run_data.STEP_MARKER)] == [0, 1, 2]
    (second,) = (
        m for m in client.get_metric_history(run.info.run_id, "global/loss") if m.step == 2
    )
    published = datetime.fromisoformat(records[2]["publishedAt"])
    assert second.timestamp == int(published.timestamp() * 1000)


@pytest.mark.release
def test_a_run_has_the_parameters_and_the_result_of_its_training(
    tracked: Federation, client: Any
) -> None:
    (run,) = runs(client, "lines")
    assert (run.info.run_name, run.info.status) == ("linear", "FINISHED")
    assert run.data.params["parameters.lr"] == "0.12"
    assert run.data.params["strategy.name"] == "FedAvg"
    assert run.data.tags["fedtrain.model.digest"] == tracked.digest
    first = tracked.records[0]["status"]["globalModel"]["digest"]
    assert run.data.tags["fedtrain.initial.digest"] == first
    assert run.data.tags["fedtrain.phase"] == "Succeeded"
    assert run.info.run_id in (tracked.folder / "said").read_text()


@pytest.mark.release
def test_tensorboard_is_shown_the_same(tracked: Federation) -> None:
    (folder,) = (tracked.out / "tensorboard").iterdir()
    assert folder.name.startswith("linear-")
    shown = read(folder)
    records = {record["spec"]["round"]: record["status"] for record in tracked.records}
    losses = [(n, pytest.approx(records[n]["metrics"]["loss"])) for n in (1, 2)]
    assert shown["global/loss"] == losses
    samples = [(n, {p["name"]: p for p in records[n]["participants"]}["b"]) for n in (1, 2)]
    assert shown["samples/b"] == [(n, pytest.approx(p["samples"])) for n, p in samples]
    assert [step for step, _ in shown[run_data.STEP_MARKER]] == [0, 1, 2]


@for_release
def test_sent_rounds_are_not_sent_again(tracked: Federation, client: Any, server: str) -> None:
    before = everything(client, "lines")
    process = track(tracked.out, "--mlflow", server)
    out, err = process.communicate(timeout=120)
    assert (process.returncode, err) == (0, "")
    assert out.startswith(f"linear is tracked by MLflow: {server}/#/experiments/")
    assert everything(client, "lines") == before


@for_release
def test_a_tracker_killed_in_the_middle_continues_from_there(
    tracked: Federation, client: Any, server: str, tmp_path: Path
) -> None:
    many = a_long_life(tracked.out, tmp_path / "many", rounds=40)
    process = track(many, "--mlflow", server, "--experiment", "killed")
    until = time.monotonic() + 120
    while len(seen := sent(client, "killed")) < 2:
        assert process.poll() is None, "it ended before the kill"
        assert time.monotonic() < until
        time.sleep(0.1)
    process.send_signal(signal.SIGKILL)
    process.communicate(timeout=30)
    assert len(seen) < 35
    assert len(sent(client, "killed")) < 41
    again = track(many, "--mlflow", server, "--experiment", "killed")
    out, err = again.communicate(timeout=120)
    assert (again.returncode, err) == (0, "")
    assert out.startswith(f"linear is tracked by MLflow: {server}/#/experiments/")
    (one,) = everything(client, "killed").values()
    assert one[run_data.STEP_MARKER] == [(n, 2.0 if n else 0.0) for n in range(41)]
    for name, values in one.items():
        # The values of the result belong to the last step only.
        first = {"round": 0, "model": 40, "result": 40}.get(name.partition("/")[0], 1)
        assert [step for step, _ in values] == list(range(first, 41)), name


@pytest.mark.release
def test_an_incomplete_step_is_completed(
    server: str, client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mlflow, "METRICS_PER_BATCH", 1)
    run, half = a_run(uid="half"), dataclasses.replace(a_step(0), values={"global/a": 0.0})
    first = mlflow.MlflowTracker(server, per_namespace=True)
    assert first.begin(run) == 0
    first.send(run, half)
    second = mlflow.MlflowTracker(server, per_namespace=True)
    assert second.begin(run) == 0, "the step is not complete"
    second.send(run, a_step(0))
    assert second.begin(run) == 1
    (found,) = (
        r for r in runs(client, "hospitals/digits") if r.data.tags[mlflow.UID_TAG] == "half"
    )
    assert {name: steps(client, found.info.run_id, name) for name in found.data.metrics} == {
        "global/a": [(0, 0.0)],
        "global/b": [(0, 1.0)],
        "global/c": [(0, 2.0)],
        run_data.STEP_MARKER: [(0, 3.0)],
    }


@pytest.mark.release
@pytest.mark.parametrize(
    ("state", "status"), [("Succeeded", "FINISHED"), ("Failed", "FAILED"), ("Running", "RUNNING")]
)
def test_the_run_stands_as_the_training_does(
    server: str, client: Any, state: Any, status: str
) -> None:
    run = a_run(uid=f"state-{state}", state=state, finished_at=NOON)
    sink = mlflow.MlflowTracker(server, per_namespace=True)
    sink.begin(run)
    sink.update_run(run)
    (found,) = (
        r for r in runs(client, "hospitals/digits") if r.data.tags[mlflow.UID_TAG] == run.uid
    )
    assert found.info.status == status


@pytest.mark.release
def test_a_run_whose_training_was_deleted_is_marked_as_killed(server: str, client: Any) -> None:
    run = a_run(uid="gone")
    mlflow.MlflowTracker(server, per_namespace=True).begin(run)
    mlflow.MlflowTracker(server, per_namespace=True).abandon(run)
    (found,) = (
        r for r in runs(client, "hospitals/digits") if r.data.tags[mlflow.UID_TAG] == "gone"
    )
    assert found.info.status == "KILLED"


@pytest.mark.release
def test_a_run_deleted_in_mlflow_is_not_made_again(server: str, client: Any) -> None:
    run = a_run(uid="deleted", experiment="mine")
    mlflow.MlflowTracker(server, per_namespace=True).begin(run)
    (found,) = runs(client, "hospitals/mine")
    client.delete_run(found.info.run_id)
    with pytest.raises(TrackerRejected, match="its run in hospitals/mine was deleted; restore it"):
        mlflow.MlflowTracker(server, per_namespace=True).begin(run)
    client.delete_experiment(found.info.experiment_id)
    with pytest.raises(TrackerRejected, match="the experiment hospitals/mine was deleted; restore"):
        mlflow.MlflowTracker(server, per_namespace=True).begin(run)


@pytest.mark.release
def test_an_address_is_http_and_its_password_is_not_shown() -> None:
    for uri in ("file:///etc", "databricks", "sqlite:///x", "http:///"):
        with pytest.raises(TrackerRejected, match="is not the address of an MLflow server"):
            mlflow.MlflowTracker(uri, per_namespace=True)
    assert mlflow.redact("https://me:secret@mlflow.example.com/x") == "https://mlflow.example.com/x"


@for_release
def test_a_server_that_is_away_disturbs_no_run_and_is_complained_about_once(
    tmp_path: Path,
) -> None:
    federation = Federation(tmp_path)
    asked = {"mlflow": {}, "tensorboard": {}}
    federation.of({"a": []}, rounds=1, tracking=asked, pods="Resident")
    with socket.socket() as silent:  # a port that refuses connections, because nobody listens
        silent.bind(("127.0.0.1", 0))
        address = f"http://127.0.0.1:{silent.getsockname()[1]}"
        result = federation.run(MLFLOW_TRACKING_URI=address)
    federation.close()
    assert result.returncode == 0
    away, rest = result.stderr.splitlines()
    says = f"MLflow at {address} does not answer (Connection refused)"
    assert away == f"tracking: {says}; training continues without it"
    sends = f"`fedtrain track {federation.out}` sends the rest"
    assert rest == f"tracking: not everything was sent; {sends}"
    assert list(federation.out.glob("tensorboard/linear-*/events.out.tfevents.*"))


@pytest.mark.release
def test_without_an_address_it_names_the_variable_to_set(tracked: Federation) -> None:
    process = track(tracked.out, MLFLOW_TRACKING_URI="")
    out, err = process.communicate(timeout=60)
    assert err == "tracking: spec.tracking.mlflow: no server configured; set MLFLOW_TRACKING_URI\n"
    assert (process.returncode, "TensorBoard" in out) == (0, True)


def everything(client: Any, experiment: str) -> dict[str, dict[str, list[tuple[int, float]]]]:
    """The values of all metrics in all MLflow runs of an experiment."""
    return {
        run.info.run_id: {n: steps(client, run.info.run_id, n) for n in sorted(run.data.metrics)}
        for run in runs(client, experiment)
    }


def sent(client: Any, experiment: str) -> list[tuple[int, float]]:
    """The rounds whose values are complete in an experiment's only MLflow run; empty if the
    experiment has no run.
    """
    return [
        s
        for run in runs(client, experiment)
        for s in steps(client, run.info.run_id, run_data.STEP_MARKER)
    ]


def a_long_life(out: Path, folder: Path, *, rounds: int) -> Path:
    """A copy of the training with more rounds; each additional round is a copy of the last
    round.
    """
    shutil.copytree(out, folder, ignore=shutil.ignore_patterns("exchange", "logs", "children"))
    last = yaml.safe_load((out / "rounds" / "linear-00002.yaml").read_text())
    for number in range(3, rounds + 1):
        last["metadata"]["name"] = f"linear-{number:05d}"
        last["spec"]["round"] = number
        (folder / "rounds" / f"linear-{number:05d}.yaml").write_text(yaml.safe_dump(last))
    status = yaml.safe_load((folder / "status.yaml").read_text())
    (folder / "status.yaml").write_text(yaml.safe_dump({**status, "round": rounds}))
    return folder


@for_release
def test_runs_are_sorted_by_the_models_that_they_deliver(client: Any, server: str) -> None:
    clusters = {
        "peaked": finish_flawed(),
        "steady": finish_flawed((0.5, 0.6, 0.7, 0.76), result="Last"),
    }
    for name, cluster in [*clusters.items()] * 2:
        sink = mlflow.MlflowTracker(server, per_namespace=False, experiment="sorted")
        catch_up(cluster.training.replace(name=name, uid=name), cluster.round, sink)
    experiment = client.get_experiment_by_name("sorted").experiment_id
    first, second = client.search_runs([experiment], order_by=["metrics.`result/accuracy` DESC"])
    assert steps(client, first.info.run_id, "result/accuracy") == [(3, 0.9)]
    assert steps(client, second.info.run_id, "result/accuracy") == [(3, 0.76)]
    assert (first.data.metrics["model/round"], first.data.metrics["global/accuracy"]) == (2, 0.5)
    assert "south" in first.data.tags[run_data.CAVEATS_TAG]
    assert run_data.CAVEATS_TAG not in second.data.tags
