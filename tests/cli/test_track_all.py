"""Tests with a fake API server that a training with a problem does not keep the tracker from
sending other trainings' metrics.
"""

import json
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
import yaml

from fedoperator.cli.commands.track.all_trainings import TrackingService
from fedoperator.client.kube import KubeClient
from fedoperator.tracking.retrying import Output, RetryingTracker
from tests.support.tracking.rounds import Heard

DEEP = '{"a":' * 5000 + "1" + "}" * 5000
SPEC: dict[str, Any] = {
    "rounds": 5,
    "trainer": {"image": "x", "command": ["python", "train.py"]},
    "participants": [{"name": "north"}],
    "exchange": {"size": "1Gi"},
    "tracking": {"mlflow": {}, "tensorboard": {}},
}


class Answers(BaseHTTPRequestHandler):
    """A fake API server that lists two trainings, one nested as deeply as the API server allows."""

    version = 1

    def do_GET(self) -> None:
        trainings = {name: self._training(name) for name in ("a-deep", "digits")}
        listed = {"items": list(trainings.values()), "metadata": {}}
        text = json.dumps(trainings.get(self.path.rpartition("/")[2], listed))
        body = text.replace('"deep"', DEEP).encode()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

    def _training(self, name: str) -> dict[str, Any]:
        metadata = {"name": name, "namespace": "hospitals", "uid": name, "generation": 1}
        metadata |= {"resourceVersion": str(self.version)}
        deep = {"parameters": {"x": "deep"}} if name == "a-deep" else {}
        fields = {"managedFields": ["deep"]} if name == "a-deep" else {}
        return {"metadata": metadata | fields, "spec": SPEC | deep}

    def log_message(self, *_: Any) -> None:
        """The fake API server prints no log of requests."""


@pytest.fixture
def asked(tmp_path: Path) -> Iterator[KubeClient]:
    Answers.version = 1
    with HTTPServer(("127.0.0.1", 0), Answers) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}"
        named = {"name": "one"}
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "one",
            "clusters": [{**named, "cluster": {"server": address}}],
            "contexts": [{**named, "context": {"cluster": "one", "user": "one"}}],
            "users": [{**named, "user": {}}],
        }
        file = tmp_path / "kubeconfig"
        file.write_text(yaml.safe_dump(kubeconfig))
        yield KubeClient("hospitals", file)
        server.shutdown()


@pytest.fixture
def platform(asked: KubeClient) -> TrackingService:
    patient = RetryingTracker("MLflow", Heard(), Output(info=print, warn=print))
    return TrackingService(asked, all_namespaces=False, trackers={"mlflow": patient})


def test_a_training_nested_too_deeply_does_not_stop_the_others(
    platform: TrackingService, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    platform.poll()
    assert "digits is tracked by MLflow" in capsys.readouterr().out
    assert "hospitals/a-deep is not tracked: ValueError" in caplog.text


def test_a_missing_tracker_is_reported_once_for_each_training(
    platform: TrackingService, caplog: pytest.LogCaptureFixture
) -> None:
    for version in (1, 2, 3):
        Answers.version = version
        platform.poll()
    said = [m for m in caplog.messages if "digits" in m]
    assert said == ["hospitals/digits asks for tensorboard, which is not set up here"]
