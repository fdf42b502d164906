"""Runs a pod that ends TLS for a gateway, in the namespace `default`, which has no rules."""

from pathlib import Path

from benchmarks.harness.certificates import a_certificate
from devcluster import stack
from tests.support.sites import tls_proxy

HOST, PORT = "ingress.default.svc", 8443
OTHER_PORT = 8000
"""A port at which the pod also accepts connections, and that no NetworkPolicy names."""

_PROGRAM = f"""
import runpy, socket, sys
tls, other = (socket.create_server(("", port), backlog=4096) for port in ({PORT}, {OTHER_PORT}))
sys.argv[1:] = [tls.fileno(), "/files/certificate", "/files/key", sys.argv[1], 80]
runpy.run_path("/files/proxy", run_name="__main__")
"""


def start(image: str, gateway: str, folder: Path) -> Path:
    """Pass connections to HOST:PORT on to the Service `gateway`, and return HOST's certificate."""
    certificate, key = a_certificate(folder, HOST)
    files = f"--from-file=certificate={certificate},key={key},proxy={tls_proxy.__file__}"
    stack.kubectl("create", "secret", "generic", "ingress", files)
    container = {
        "name": "proxy",
        "image": image,
        "command": ["python", "-c", _PROGRAM, gateway],
        "volumeMounts": [{"name": "files", "mountPath": "/files"}],
    }
    volume = {"name": "files", "secret": {"secretName": "ingress"}}
    metadata = {"name": "ingress", "labels": {"app": "ingress"}}
    spec = {"containers": [container], "volumes": [volume]}
    stack.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    stack.kubectl("expose", "pod/ingress", f"--port={PORT}")
    stack.kubectl("wait", "pod/ingress", "--for=condition=Ready", "--timeout=300s", seconds=310)
    return certificate


def find_address() -> str:
    return stack.get("pod", "ingress")["status"]["podIP"]
