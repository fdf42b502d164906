"""Tests `fedtrain watch` with a real API server, whose objects the tests change."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import threading
import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from fedoperator.cli import main

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples" / "01-digits" / "federation.yaml"
pytestmark = pytest.mark.apiserver


@pytest.fixture
def training(kubectl: Any) -> Iterator[dict[str, Any]]:
    document = yaml.safe_load(EXAMPLE.read_text())
    code, answer = kubectl("create", "-f", "-", document=document)
    assert code == 0, answer
    yield document
    kubectl("delete", "federatedtraining", "digits", "--ignore-not-found", "--wait=false")


def _watch(kubectl: Any, *words: str, **environment: str) -> subprocess.Popen[str]:
    paths = os.pathsep.join(str(ROOT / name) for name in ("operator", "trainer"))
    return subprocess.Popen(
        [sys.executable, "-m", "fedoperator.cli", "watch", *words],
        env=os.environ | {"PYTHONPATH": paths, "KUBECONFIG": str(kubectl.kubeconfig)} | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def _set(kubectl: Any, **status: Any) -> None:
    words = ("patch", "federatedtraining", "digits", "--subresource=status", "--type=merge", "-p")
    code, answer = kubectl(*words, json.dumps({"status": status}))
    assert code == 0, answer


def _until(process: subprocess.Popen[str], text: str) -> str:
    """Read the output of `process` up to a line that contains `text`; return all lines read.

    The test fails if no line of the output contains `text`.
    """
    assert process.stdout is not None
    said = ""
    for line in process.stdout:
        said += line
        if text in line:
            return said
    raise AssertionError(f"{text!r} was never said: {said}")


class Wire:
    """Forwards a command's connections to the API server; the test can cut the connections."""

    def __init__(self, kubectl: Any, folder: Path) -> None:
        config = yaml.safe_load(kubectl.kubeconfig.read_text())
        cluster = config["clusters"][0]["cluster"]
        there = urllib.parse.urlsplit(cluster["server"])
        self._there = there.hostname, there.port
        self._open: list[socket.socket] = []
        self._listens = socket.create_server(("127.0.0.1", 0))
        self._port = self._listens.getsockname()[1]
        cluster["server"] = f"https://127.0.0.1:{self._port}"
        self.kubeconfig = folder / "kubeconfig"
        self.kubeconfig.write_text(yaml.safe_dump(config))
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        for end in (self._listens, *self._open):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()

    def mend(self) -> None:
        self._listens = socket.create_server(("127.0.0.1", self._port))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                here, _ = self._listens.accept()
                there = socket.create_connection(self._there)
                self._open += [here, there]
                for ends in ((here, there), (there, here)):
                    threading.Thread(target=self._carry, args=ends, daemon=True).start()

    def _carry(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


@pytest.mark.release
def test_a_lost_connection_is_reported_once_and_missed_changes_are_printed(
    kubectl: Any, training: dict[str, Any], tmp_path: Path
) -> None:
    wire = Wire(kubectl, tmp_path)
    process = _watch(kubectl, "digits", KUBECONFIG=str(wire.kubeconfig))
    _until(process, "digits: Pending")
    wire.cut()
    assert process.stderr is not None
    assert process.stderr.readline() == "lost the connection to the API server; retrying\n"
    _set(kubectl, phase="Succeeded", message="10 rounds published")
    wire.mend()
    out, err = process.communicate(timeout=30)
    wire.cut()
    assert (process.returncode, err) == (0, "")
    assert "Succeeded: 10 rounds published" in out


def test_watch_follows_a_training_to_its_end(kubectl: Any, training: dict[str, Any]) -> None:
    process = _watch(kubectl, "digits")
    _until(process, "digits: Pending")
    _set(kubectl, phase="Training", round=1)
    _until(process, "Training, round 1/10")
    _set(kubectl, phase="Blocked", reason="ClaimMissing", message="no claim; create it")
    model = {"round": 10, "path": "global", "digest": "sha256:0"}
    scored = {"globalModel": model, "evaluatedRound": 10, "metrics": {"accuracy": 0.97}}
    _set(kubectl, phase="Succeeded", message="10 rounds published", **scored)
    out, err = process.communicate(timeout=30)
    assert process.returncode == 0
    assert "Succeeded: 10 rounds published  accuracy 0.97" in out
    assert err == "Blocked: ClaimMissing: no claim; create it\n"


@pytest.fixture
def here(kubectl: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `main.main`, which the tests call without a process of its own, use the tests' API
    server.
    """
    monkeypatch.setenv("KUBECONFIG", str(kubectl.kubeconfig))


def test_a_training_that_failed_is_exit_code_one(
    kubectl: Any, training: dict[str, Any], here: None, capsys: pytest.CaptureFixture[str]
) -> None:
    _set(kubectl, phase="Failed", reason="NoSubmit", message="call rnd.submit(...)")
    assert main.main(["watch", "digits"]) == 1
    assert capsys.readouterr().err == "Failed: NoSubmit: call rnd.submit(...)\n"


def test_a_missing_training_gives_a_clear_error(
    here: None, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.main(["watch", "nothing", "-n", "kube-system"]) == 1
    err = capsys.readouterr().err
    assert err.startswith("FederatedTraining nothing does not exist in namespace kube-system; ")


def test_until_done_waits_for_a_training_that_does_not_exist_yet(
    kubectl: Any, request: pytest.FixtureRequest
) -> None:
    process = _watch(kubectl, "digits", "--until-done")
    request.getfixturevalue("training")
    _until(process, "digits: Pending")
    _set(kubectl, phase="Succeeded")
    process.communicate(timeout=30)
    assert process.returncode == 0


def test_watch_ends_when_the_training_is_deleted(kubectl: Any, training: dict[str, Any]) -> None:
    process = _watch(kubectl, "digits")
    _until(process, "digits: Pending")
    kubectl("delete", "federatedtraining", "digits")
    _, err = process.communicate(timeout=30)
    assert process.returncode == 1
    assert err == "FederatedTraining digits was deleted in namespace default\n"


def test_without_a_cluster_it_says_so(kubectl: Any, tmp_path: Path) -> None:
    process = _watch(kubectl, "digits", KUBECONFIG=str(tmp_path / "none"))
    _, err = process.communicate(timeout=30)
    assert process.returncode == 1
    assert "set KUBECONFIG" in err
    assert len(err.splitlines()) == 1
