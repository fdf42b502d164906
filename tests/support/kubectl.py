"""Runs kubectl against a test API server, and installs fedtrain's CRDs there."""

import contextlib
import json
import pathlib
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

ROOT = pathlib.Path(__file__).parents[2]


@dataclass(frozen=True, slots=True)
class Kubectl:
    """Runs kubectl as a user does. `kubectl("get", "pods")` returns (exit code, output with
    errors).
    """

    program: pathlib.Path
    kubeconfig: pathlib.Path

    def __call__(self, *words: str, document: Any = None) -> tuple[int, str]:
        result = subprocess.run(
            [self.program, f"--kubeconfig={self.kubeconfig}", *words],
            input="" if document is None else json.dumps(document),
            capture_output=True,
            text=True,
            timeout=60,
        )
        # If a value is too large to show, older API servers write its type into the error message;
        # newer API servers omit the type.
        said = (result.stdout + result.stderr).replace('value: "object": ', "value: ")
        return result.returncode, said

    def read(self, *words: str) -> Any:
        """The JSON that `kubectl get -o json` prints; the command must succeed."""
        code, answer = self("get", "-o", "json", *words)
        assert code == 0, answer
        return json.loads(answer)


def installed(kubeconfig: pathlib.Path) -> Kubectl:
    """Install fedtrain's CRDs and admission policy, and wait until the API server uses them."""
    from devcluster import binaries

    kubectl = Kubectl(binaries.built("kubectl"), kubeconfig)
    crds = ROOT / "manifests" / "crds"
    code, answer = kubectl("apply", "--server-side", "--validate=strict", "-f", str(crds))
    assert code == 0, answer
    for _ in range(20):
        wait = ("wait", "--for=condition=Established", "--timeout=30s", "-f", str(crds))
        code, answer = kubectl(*wait)
        if code == 0:
            code, answer = kubectl("get", "fedt,fedr,feds", "--all-namespaces")
        if code == 0 or "timed out" in answer:
            break
        # `kubectl wait` and `kubectl get` fail at once if a CRD has no status yet, or if its
        # storage is not ready.
        time.sleep(0.5)
    assert code == 0, answer
    policy = ROOT / "manifests" / "policy.yaml"
    code, answer = kubectl("apply", "--server-side", "--validate=strict", "-f", str(policy))
    assert code == 0, answer
    return kubectl


@contextlib.contextmanager
def serving() -> Iterator[Kubectl]:
    """Yield kubectl for a new API server with fedtrain's CRDs, for programs outside pytest."""
    from devcluster import apiserver

    with apiserver.api_server() as kubeconfig:
        yield installed(kubeconfig)
