"""Tests `fedtrain logs` with a server that plays the API server and the kubelets."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from fedoperator.cli import main
from tests.support.reports import a_training
from tests.support.resident_logs import tasks

Said = pytest.CaptureFixture[str]


class Cluster(ThreadingHTTPServer):
    """A resident training in round 4. A followed log sends nothing, and ends with the test."""

    def __init__(self, kubeconfig: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.pods: list[dict[str, Any]] = []
        self.texts: dict[str, str | None] = {}
        self.has_ended = threading.Event()
        self._kubeconfig = kubeconfig
        config = {
            "clusters": [
                {"name": "c", "cluster": {"server": f"http://127.0.0.1:{self.server_port}"}}
            ],
            "contexts": [{"name": "c", "context": {"cluster": "c", "namespace": "lab"}}],
            "current-context": "c",
        }
        kubeconfig.write_text(json.dumps(config))

    def add_pod(self, name: str, text: str | None, code: int | None = None) -> None:
        """Add a pod that began by evaluating round 0. Without `text`, its node is gone."""
        own = {"role": "evaluate", "round": "0", "attempt": "1", "resident": "true"}
        labels = {f"fedtrain.dev/{k}": v for k, v in (own | {"participant": name}).items()}
        state = {"running": {}} if code is None else {"terminated": {"exitCode": code}}
        sidecar = {"name": "proxy", "state": {"terminated": {"exitCode": 137}}}
        status = {"containerStatuses": [sidecar, {"name": "evaluate", "state": state}]}
        self.pods.append({"metadata": {"name": name, "labels": labels}, "status": status})
        self.texts[name] = text

    def logs(self, *words: str) -> int:
        return main.main(["logs", "digits", f"--kubeconfig={self._kubeconfig}", *words])


class Handler(BaseHTTPRequestHandler):
    server: Cluster

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        *_, parent, last = url.path.split("/")
        if last == "pods":
            self._send(200, json.dumps({"items": self.server.pods, "metadata": {}}))
        elif last == "digits":
            training = a_training(spec={"pods": "Resident"}, phase="Training", round=4)
            metadata = {"name": "digits", "namespace": "lab", "uid": training.uid}
            parts = {"spec": training.spec.to_dict(), "status": training.status.to_dict()}
            self._send(200, json.dumps({"metadata": metadata, **parts}))
        elif last != "log" or parent not in self.server.texts:
            self._send(404, "{}")
        elif "follow" in parse_qs(url.query):
            self.server.has_ended.wait()
            self._send(200, "")
        elif (text := self.server.texts[parent]) is None:
            self._send(500, json.dumps({"message": "no route to the node"}))
        else:
            self._send(200, text)

    def _send(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: Any) -> None:
        """Keep the output that the tests read free of requests."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path / "kubeconfig") as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.has_ended.set()
        server.shutdown()


def test_a_failure_is_the_last_task_of_a_pod_whose_own_container_failed(
    cluster: Cluster, capsys: Said
) -> None:
    cluster.add_pod("north", tasks("evaluate 0", "train 1", "train 2"), code=1)
    cluster.add_pod("south", tasks("evaluate 0", "train 1", "train 2", "train 3"), code=0)
    assert cluster.logs("--failed") == 0
    note = "north failed; its last task was train north in round 2, attempt 1\n"
    assert capsys.readouterr() == (tasks("train 2"), note)


def test_following_a_round_ends_with_all_its_lines_although_the_pod_stays(
    cluster: Cluster, capsys: Said
) -> None:
    cluster.add_pod("north", tasks("evaluate 0", "train 1", "train 2", "train 3"))
    assert cluster.logs("--role=train", "--participant=north", "--round=2", "-f") == 0
    assert capsys.readouterr() == (tasks("train 2"), "")


def test_a_log_that_cannot_be_read_hides_no_other(cluster: Cluster, capsys: Said) -> None:
    cluster.add_pod("north", None)
    cluster.add_pod("south", tasks("evaluate 0", "train 1"))
    assert cluster.logs("--role=train") == 1
    out, err = capsys.readouterr()
    assert out.endswith("train 1\n")
    (error,) = err.splitlines()
    assert error.startswith("north: ")
    assert "no route to the node" in error


def test_a_pod_that_was_deleted_meanwhile_is_named(cluster: Cluster, capsys: Said) -> None:
    for name in ("north", "south"):
        cluster.add_pod(name, tasks("evaluate 0", "train 1"))
    del cluster.texts["north"]
    assert cluster.logs("--role=train") == 1
    out, err = capsys.readouterr()
    assert out.endswith("train 1\n")
    assert err.startswith("north: the pod was deleted")
