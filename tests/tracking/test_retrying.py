"""Tests that no other training waits if an MLflow server is unavailable or refuses a training, and
that the log has one message.
"""

from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from fedoperator.api.training import Training
from fedoperator.tracking import mlflow, retrying, run_data
from fedoperator.tracking.retrying import Output, RetryingTracker
from fedoperator.tracking.sync import TrackerRejected, TrackerUnavailable
from tests.support.tracking.rounds import Heard, a_round, a_training, at


class Clock:
    """A monotonic clock that the test sets."""

    now = 1000.0

    def monotonic(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    made = Clock()
    monkeypatch.setattr(retrying, "time", made)
    return made


class Broken(Heard):
    """A tracker that raises an error for some trainings."""

    def __init__(self) -> None:
        super().__init__()
        self.raises: dict[str, Exception] = {}
        self.asked: list[str] = []

    def begin(self, run: run_data.TrackedRun) -> int:
        self.asked.append(run.uid)
        if run.uid in self.raises:
            raise self.raises[run.uid]
        return 0


class Told:
    def __init__(self) -> None:
        self.said: list[str] = []
        self.complained: list[str] = []
        self.telling = Output(info=self.said.append, warn=self.complained.append)


@pytest.fixture
def sink() -> Broken:
    return Broken()


@pytest.fixture
def told() -> Told:
    return Told()


@pytest.fixture
def tracker(sink: Broken, told: Told, clock: Clock) -> RetryingTracker:
    return RetryingTracker("MLflow", sink, told.telling)


def training(uid: str = "u-1") -> Training:
    return a_training(status=at("Succeeded", 0)).model_copy(update={"uid": uid})


def test_an_unavailable_tracker_is_reported_once_and_asked_less_and_less(
    tracker: RetryingTracker, sink: Broken, told: Told, clock: Clock
) -> None:
    sink.raises["u-1"] = TrackerUnavailable("it is away")
    for _ in range(600):
        assert not tracker.update(training(), lambda _: a_round(0))
        clock.now += 1.0
    assert told.complained == ["it is away; training continues without it"]
    assert 8 < len(sink.asked) < 20
    sink.raises.clear()
    clock.now += 3 * retrying.MAX_DELAY
    assert tracker.update(training(), lambda _: a_round(0))
    assert told.said == ["MLflow is available again", "digits is tracked by MLflow: here"]
    assert sink.numbers == [0]


def test_a_training_that_breaks_the_tracker_does_not_stop_the_others(
    tracker: RetryingTracker, sink: Broken, clock: Clock
) -> None:
    sink.raises["bad"] = TrackerUnavailable("500")
    tracker.update(training("bad"), lambda _: a_round(0))
    sent = []
    for _ in range(20):
        clock.now += 1.0
        sent += [u for u in ("bad", "good") if tracker.update(training(u), lambda _: a_round(0))]
    assert "good" in sent


def test_a_refusal_is_reported_once_and_concerns_no_other_training(
    tracker: RetryingTracker, sink: Broken, told: Told, clock: Clock
) -> None:
    sink.raises["bad"] = TrackerRejected("its run was deleted; restore it")
    for _ in range(400):
        assert not tracker.update(training("bad"), lambda _: a_round(0))
        assert tracker.update(training("good"), lambda _: a_round(0))
        clock.now += 1.0
    assert told.complained == ["digits is not tracked: its run was deleted; restore it"]
    assert sink.asked.count("bad") == 2
    sink.raises.clear()
    clock.now += retrying.REJECTED_DELAY
    assert tracker.update(training("bad"), lambda _: a_round(0))


class NoMlflow(BaseHTTPRequestHandler):
    """An HTTP server that is no MLflow server, and answers with another page, such as a login
    page.
    """

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"[" if "get-by-name" in self.path else b"<html>log in</html>")

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def somebody_else() -> Iterator[str]:
    server = HTTPServer(("127.0.0.1", 0), NoMlflow)
    thread = Thread(target=server.serve_forever, daemon=True)
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    server.server_close()
    thread.join(timeout=10)


@pytest.mark.release
@pytest.mark.processes
def test_a_server_that_is_not_mlflow_gives_a_clear_error(somebody_else: str) -> None:
    run = run_data.build_run(training())
    with pytest.raises(TrackerUnavailable, match=f"^MLflow at {somebody_else} "):
        mlflow.MlflowTracker(somebody_else, per_namespace=True).begin(run)
