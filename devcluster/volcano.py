"""Runs a real Volcano, with its default settings, for the cluster that devcluster has created.

Its scheduler and controllers run on this machine rather than in pods, and without its webhooks.
"""

import contextlib
import pathlib
import tempfile
from collections.abc import Iterator

from devcluster import apiserver, binaries, cluster, ports, stack

PROGRAMS = ("vc-scheduler", "vc-controller-manager")


@contextlib.contextmanager
def running() -> Iterator[None]:
    """Install Volcano's CRDs, and run it while the context lasts. Use a temporary cluster."""
    binaries.build_all(PROGRAMS)
    source = binaries.find_source("vc-scheduler", "volcano.sh/volcano")
    crds = source / "config/crd/volcano/bases"
    stack.kubectl("apply", "--server-side", "-f", str(crds), seconds=180)
    stack.kubectl("wait", "crd", "--all", "--for=condition=Established")
    with tempfile.TemporaryDirectory(prefix="fedtrain-volcano-") as name:
        config = source / "installer/helm/chart/volcano/config/volcano-scheduler.conf"
        own_flags = {
            "vc-scheduler": [f"--scheduler-conf={config}", f"--cache-dump-dir={name}"],
            "vc-controller-manager": ["--controllers=pg-controller,queue-controller"],
        }
        processes = apiserver.Processes(pathlib.Path(name))
        try:
            for program, port in zip(PROGRAMS, ports.free_ports(2), strict=True):
                command = [
                    str(binaries.path(program)),
                    f"--kubeconfig={cluster.kubeconfig()}",
                    "--leader-elect=false",
                    "--enable-healthz",
                    f"--healthz-address=127.0.0.1:{port}",
                    *own_flags[program],
                ]
                processes.start(
                    apiserver.Program(
                        command=command,
                        port=port,
                        path="/healthz",
                        tls=False,
                        environment={"DEBUG_SOCKET_DIR": name},
                    )
                )
            yield
        finally:
            processes.end()
