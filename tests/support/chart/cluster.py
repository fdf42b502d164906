"""Drives Helm and kubectl against the development cluster."""

import json
import pathlib
import subprocess
from collections.abc import Callable

from tests.support.chart.documents import Document


class Cluster:
    """Runs helm and kubectl in one namespace of a cluster."""

    def __init__(self, helm: Callable[..., str], kubeconfig: pathlib.Path, namespace: str) -> None:
        from devcluster import binaries

        self._helm = helm
        self._kubectl = binaries.built("kubectl")
        self._where = [f"--kubeconfig={kubeconfig}", f"--namespace={namespace}"]
        self.namespace = namespace

    def helm(self, *words: str | pathlib.Path) -> str:
        return self._helm(*words, *self._where)

    def kubectl(self, *words: str, document: Document | None = None) -> str:
        result = subprocess.run(
            [self._kubectl, *self._where, *words],
            capture_output=True,
            text=True,
            timeout=150,
            input="" if document is None else json.dumps(document),
        )
        assert result.returncode == 0, f"kubectl {' '.join(words)}: {result.stderr}"
        return result.stdout

    def get(self, path: str) -> str:
        """The operator's answer to a GET request for `path`, which the API server forwards to the
        operator's Service.
        """
        service = f"/api/v1/namespaces/{self.namespace}/services/fedtrain:metrics/proxy"
        return self.kubectl("get", "--raw", f"{service}/{path}")
