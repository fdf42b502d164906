"""Runs a real Kueue, with its webhooks, for the cluster that devcluster has created.

It runs on this machine rather than in a pod, and manages only Jobs.
"""

import base64
import contextlib
import json
import pathlib
import shutil
import tempfile
from collections.abc import Iterator
from typing import Any

import yaml

from devcluster import apiserver, binaries, cluster, pki, ports, settings, stack

_CERTIFICATES = "etc/kueue/metrics/certs"
"""Kueue insists on this folder, so it runs in a root folder of its own."""

_WEBHOOKS = ("job", "workload", "clusterqueue", "resourceflavor")


@contextlib.contextmanager
def running() -> Iterator[None]:
    """Install Kueue's CRDs and webhooks, and run it while the context lasts.

    Use a temporary cluster, because afterwards the webhooks refuse every Job.
    """
    program = binaries.built("kueue")
    source = binaries.find_source("kueue", "sigs.k8s.io/kueue")
    crds = source / "config/components/crd/bases"
    stack.kubectl("apply", "--server-side", "-f", str(crds), seconds=180)
    stack.kubectl("wait", "crd", "--all", "--for=condition=Established")
    host, (webhook_port, health_port) = settings.settings().place.host_address, ports.free_ports(2)
    with tempfile.TemporaryDirectory(prefix="fedtrain-kueue-") as name:
        root = pathlib.Path(name)
        authority = pki.Authority(root / _CERTIFICATES)
        authority.create()
        authority.issue("tls", pki.Identity(user="kueue"), names=(host,))
        shutil.copy(program, root / "kueue")
        shutil.copy(cluster.kubeconfig(), root / "kubeconfig")
        (root / "config.json").write_text(json.dumps(_configure(host, webhook_port, health_port)))
        command = ["chroot", name, "/kueue", "--config=/config.json", "--kubeconfig=/kubeconfig"]
        processes = apiserver.Processes(root)
        try:
            processes.start(
                apiserver.Program(command=command, port=health_port, path="/readyz", tls=False)
            )
            url = f"https://{host}:{webhook_port}"
            for document in _list_webhooks(source, url, authority.certificate("ca")):
                stack.apply(document)
            yield
        finally:
            processes.end()


def _configure(host: str, webhook_port: int, health_port: int) -> dict[str, Any]:
    return {
        "apiVersion": "config.kueue.x-k8s.io/v1beta2",
        "kind": "Configuration",
        "namespace": "kueue-system",
        "health": {"healthProbeBindAddress": f"127.0.0.1:{health_port}"},
        "metrics": {"bindAddress": "0"},
        "webhook": {"host": host, "port": webhook_port, "certDir": f"/{_CERTIFICATES}"},
        "internalCertManagement": {"enable": False},
        "leaderElection": {"leaderElect": False},
        "integrations": {"frameworks": ["batch/job"]},
        "featureGates": {"VisibilityOnDemand": False},
    }


def _list_webhooks(source: pathlib.Path, url: str, ca: pathlib.Path) -> Iterator[dict[str, Any]]:
    """Kueue's own webhook configurations, for the kinds in use and with its address here."""
    bundle = base64.b64encode(ca.read_bytes()).decode()
    text = (source / "config/components/webhook/manifests.yaml").read_text()
    for document in yaml.safe_load_all(text):
        # A webhook's name is like mjob.kb.io, where m stands for mutating and v for validating.
        used = [hook for hook in document["webhooks"] if hook["name"][1:-6] in _WEBHOOKS]
        for hook in used:
            path = hook["clientConfig"]["service"]["path"]
            hook["clientConfig"] = {"url": url + path, "caBundle": bundle}
        yield {**document, "webhooks": used}
