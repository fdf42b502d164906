"""An API server for tests: etcd and kube-apiserver on free ports of this host, and nothing else.

The API server stores and validates objects, checks permissions and serves watches. The API server
has no node, no scheduler and no controller. The API server needs neither root nor the cluster of
`up`, and any number of API servers may run at once.
"""

import collections.abc
import contextlib
import dataclasses
import os
import pathlib
import shutil
import subprocess
import tempfile

from devcluster import api, binaries, components, pki, ports, report, shell

READY_LIMIT = 60.0
GARBAGE = "300"
"""GOGC: the API server's memory may grow by 300 % before Go collects garbage. With Go's default
GOGC, 100, the API server needs half the memory, and spends a sixth of its time on garbage."""

POD_GROUPS = (
    "--feature-gates=GenericWorkload=true",
    "--runtime-config=scheduling.k8s.io/v1beta1=true",
)
"""Flags that make the API server serve gang scheduling, which is off by default in 1.37."""
_TRIES = 3
# kube-apiserver refuses to advertise a loopback address. 203.0.113.1 is reserved for documentation,
# and nobody connects to this address.
_ADVERTISED = "203.0.113.1"
_DIE_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL", "--")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Program:
    """The command that starts a program, and the port and path of the program's health endpoint."""

    command: list[str]
    port: int
    path: str
    tls: bool = True
    environment: dict[str, str] = dataclasses.field(default_factory=dict)

    @property
    def name(self) -> str:
        return pathlib.Path(self.command[0]).name


class Processes:
    """Starts programs, such as etcd, which run until `end` is called. Each program writes its log
    to `<program>.log` in `folder`.
    """

    def __init__(self, folder: pathlib.Path) -> None:
        self._folder = folder
        self._running: dict[str, tuple[Program, subprocess.Popen[bytes]]] = {}

    def start(self, program: Program) -> int:
        """Start a program, wait until it is healthy, and return its pid. Raises DevclusterError."""
        log = self._folder / f"{program.name}.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                [*_DIE_WITH_PARENT, *program.command] if shell.has("setpriv") else program.command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={"GOGC": GARBAGE, **os.environ, **program.environment},
                start_new_session=True,
            )
        self._running[program.name] = program, process
        report.wait_for(
            program.name,
            lambda: api.healthy("127.0.0.1", program.port, program.path, tls=program.tls),
            seconds=READY_LIMIT,
            log=log,
            alive=lambda: process.poll() is None,
        )
        return process.pid

    def kill(self, name: str) -> Program:
        """Kill a program at once, and keep its files."""
        program, process = self._running.pop(name)
        _end(process)
        return program

    def end(self) -> None:
        for name in reversed(list(self._running)):
            self.kill(name)


@dataclasses.dataclass(frozen=True, slots=True)
class Server:
    """A running API server. kubeconfig: the admin's kubeconfig. processes: `etcd` and
    `kube-apiserver`.
    """

    kubeconfig: pathlib.Path
    processes: Processes


@contextlib.contextmanager
def api_server(*flags: str) -> collections.abc.Iterator[pathlib.Path]:
    """Serve the Kubernetes API while the context lasts. Yields the admin's kubeconfig.

    flags: further flags of kube-apiserver. The API server is ready in about 5 s once the programs
    are built. When the context ends, also by an exception, it kills etcd and kube-apiserver and
    deletes their folder. The kernel kills etcd and kube-apiserver if the thread that entered the
    context ends, so enter the context from a thread that stays.
    """
    with server(*flags) as running:
        yield running.kubeconfig


@contextlib.contextmanager
def server(*flags: str) -> collections.abc.Iterator[Server]:
    """Run an API server like `api_server`, for tests that kill etcd or kube-apiserver and restart
    them on the same data.
    """
    folder = pathlib.Path(tempfile.mkdtemp(prefix="fedtrain-api-"))
    processes = Processes(folder)
    try:
        yield Server(_start(folder, processes, flags), processes)
    finally:
        processes.end()
        shutil.rmtree(folder)


def _start(
    folder: pathlib.Path, processes: Processes, flags: collections.abc.Sequence[str]
) -> pathlib.Path:
    authority = pki.Authority(folder / "pki")
    authority.create()
    authority.issue("server", pki.Identity(user="kube-apiserver"), names=("localhost", "127.0.0.1"))
    authority.issue("admin", pki.Identity(user="admin", group="system:masters"))
    kubeconfig = folder / "admin.kubeconfig"
    for attempt in range(1, _TRIES + 1):
        etcd, peers, secure = ports.free_ports(3)
        try:
            processes.start(_etcd(folder, etcd, peers))
            processes.start(_api_server(folder, etcd, secure, flags))
        except report.DevclusterError:
            processes.end()
            # Another test session may have taken a port after `free_ports` found it free.
            if attempt == _TRIES or not _port_was_taken(folder):
                raise
            continue
        kubeconfig.write_text(authority.kubeconfig("admin", server=_url(secure)))
        return kubeconfig
    raise AssertionError("the last attempt returns or raises")


def _url(port: int) -> str:
    return f"https://127.0.0.1:{port}"


def _etcd(folder: pathlib.Path, clients: int, peers: int) -> Program:
    own = f"http://127.0.0.1:{peers}"
    command = [
        str(binaries.built("etcd")),
        f"--data-dir={folder}/etcd",
        f"--listen-client-urls=http://127.0.0.1:{clients}",
        f"--advertise-client-urls=http://127.0.0.1:{clients}",
        f"--listen-peer-urls={own}",
        f"--initial-advertise-peer-urls={own}",
        f"--initial-cluster=default={own}",
        "--unsafe-no-fsync",
        "--log-level=warn",
    ]
    return Program(command=command, port=clients, path="/health", tls=False)


def _api_server(
    folder: pathlib.Path, etcd: int, port: int, flags: collections.abc.Sequence[str]
) -> Program:
    command = [
        str(binaries.built("kube-apiserver")),
        *components.api_server_flags(folder / "pki"),
        f"--etcd-servers=http://127.0.0.1:{etcd}",
        "--bind-address=127.0.0.1",
        f"--secure-port={port}",
        f"--advertise-address={_ADVERTISED}",
        "--endpoint-reconciler-type=none",
        "--authorization-mode=RBAC",
        # The ServiceAccount plugin requires a ServiceAccount for each pod, and this API server has
        # no controller that creates ServiceAccounts.
        "--disable-admission-plugins=ServiceAccount",
        *flags,
    ]
    return Program(command=command, port=port, path="/readyz")


def _end(process: subprocess.Popen[bytes]) -> None:
    """Kill the process without a SIGTERM, because nobody needs the process's data."""
    if process.poll() is None:
        process.kill()
    process.wait(timeout=30)


def _port_was_taken(folder: pathlib.Path) -> bool:
    return any("address already in use" in log.read_text() for log in folder.glob("*.log"))
