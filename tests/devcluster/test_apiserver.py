"""Tests the API server that other tests use."""

import json
import os
import pathlib
import subprocess
import typing

import pytest

from devcluster import apiserver, binaries

pytestmark = [pytest.mark.apiserver, pytest.mark.release]

CRD: dict[str, typing.Any] = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "probes.test.fedtrain.dev"},
    "spec": {
        "group": "test.fedtrain.dev",
        "scope": "Namespaced",
        "names": {"kind": "Probe", "plural": "probes"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object"}},
            }
        ],
    },
}


def kubectl(kubeconfig: pathlib.Path, *words: str, stdin: str = "") -> str:
    command = [str(binaries.built("kubectl")), f"--kubeconfig={kubeconfig}", *words]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, input=stdin)
    assert result.returncode == 0, result.stderr
    return result.stdout


def processes_in(folder: pathlib.Path) -> list[str]:
    """The processes whose command line contains the path of `folder`."""
    found = []
    for entry in (pid / "cmdline" for pid in pathlib.Path("/proc").glob("[0-9]*")):
        try:
            if os.fsencode(folder) in entry.read_bytes():
                found.append(entry.parts[2])
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


def test_it_is_ready_and_serves_a_new_kind(api_server: pathlib.Path) -> None:
    assert kubectl(api_server, "get", "--raw=/readyz") == "ok"
    kubectl(api_server, "create", "-f", "-", stdin=json.dumps(CRD))
    established = ("--for=condition=Established", "--timeout=30s")
    kubectl(api_server, "wait", "crd/probes.test.fedtrain.dev", *established)
    assert kubectl(api_server, "get", "probes", "--output=name") == ""


def test_nothing_is_left_after_an_error_and_two_run_at_once(api_server: pathlib.Path) -> None:
    folders = []

    def fail_inside() -> None:
        with apiserver.api_server() as kubeconfig:
            folders.append(kubeconfig.parent)
            assert len(processes_in(kubeconfig.parent)) == 2
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail_inside()
    assert not folders[0].exists()
    assert processes_in(folders[0]) == []
    assert kubectl(api_server, "get", "--raw=/readyz") == "ok"


def test_stored_objects_survive_a_kill_and_restart_of_both() -> None:
    with apiserver.server() as server:
        kubectl(server.kubeconfig, "create", "namespace", "kept")
        for name in ("kube-apiserver", "etcd"):
            server.processes.start(server.processes.kill(name))
        assert kubectl(server.kubeconfig, "get", "namespace", "kept", "--output=name") == (
            "namespace/kept\n"
        )
