"""Runs Traefik as a proxy before a gateway, with its default limit of 60 s for reading a request.

`make proxies` installs it.
"""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

from benchmarks.harness.certificates import a_certificate
from benchmarks.harness.gateway_process import until
from devcluster import proxies
from devcluster.ports import free_ports

TRAEFIK = proxies.find_traefik()


@contextlib.contextmanager
def traefik(home: Path, gateway: str) -> Iterator[tuple[str, Path]]:
    """Start Traefik as a proxy before the gateway; yield its URL and certificate file."""
    home.mkdir()
    certificate, key = a_certificate(home, "127.0.0.1")
    (port,) = free_ports(1)
    default = {"defaultCertificate": {"certFile": str(certificate), "keyFile": str(key)}}
    routes = {
        "http": {
            "routers": {"gateway": {"rule": "PathPrefix(`/`)", "service": "gateway", "tls": {}}},
            "services": {"gateway": {"loadBalancer": {"servers": [{"url": gateway}]}}},
        },
        "tls": {"stores": {"default": default}},
    }
    (home / "routes.yaml").write_text(json.dumps(routes))
    options = {
        "entryPoints.sites.address": f"127.0.0.1:{port}",
        "providers.file.filename": home / "routes.yaml",
        "accessLog.filePath": home / "access.log",
        "log.filePath": home / "error.log",
        "log.level": "DEBUG",
        "global.checkNewVersion": "false",
        "global.sendAnonymousUsage": "false",
    }
    (home / "error.log").touch()
    process = subprocess.Popen([str(TRAEFIK), *(f"--{k}={v}" for k, v in options.items())])
    try:
        until(lambda: "Creating server" in (home / "error.log").read_text())
        yield f"https://127.0.0.1:{port}", certificate
    finally:
        process.kill()
        process.wait()
