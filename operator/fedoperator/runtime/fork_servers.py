"""Starts the servers from which `fedtrain run` forks its tasks, so that it imports only once.

A launcher says which server its script needs, because only it knows the final environment; see
`fedtrain.supervisor.fork_client`. Whatever no server forks starts as a new process.
"""

import contextlib
import fcntl
import json
import os
import select
import signal
import socket
import subprocess
import tempfile
import threading
import time
from dataclasses import dataclass, replace

from fedoperator.api.training import TrainingSpec
from fedoperator.runtime import processes
from fedtrain.contract import FORK_DESCRIPTORS, FORK_MESSAGE_BYTES, FORK_SERVERS_ENV, MARKER_ENV
from fedtrain.supervisor.fork_choice import plan_fork
from fedtrain.supervisor.fork_client import Fork, ForkOffer, Server

_PATIENCE = 10.0
"""Seconds for which `fedtrain run` waits for the imports of a launcher or an aggregator."""

_NAME = "fork-server".ljust(255, "-")
"""The end of a server's mark. Each fork overwrites it with the name of its workload's folder."""


def describe_participant(spec: TrainingSpec, name: str) -> ForkOffer:
    """The variables in which the participants differ, and which of two groups this one is in."""
    settings = []
    for party in spec.parties:
        own = party.trainer.env if party.trainer else None
        variables = spec.trainer.env if own is None else own
        settings.append({(variable.name, variable.value) for variable in variables or ()})
    differing = set.union(*settings) - set.intersection(*settings)
    second_group = {party.name for party in spec.parties[1::2]}
    group = 1 if name in second_group else 0
    return ForkOffer(own_variables=sorted({variable for variable, _ in differing}), group=group)


class ForkedProcess:
    """A fork that behaves like a child process, including the SIGCHLD when it ends."""

    def __init__(self, fork: Fork) -> None:
        self.pid = fork.pid
        self.returncode: int | None = None
        self._fork = fork
        fcntl.fcntl(fork.connection, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(fork.connection, fcntl.F_SETSIG, signal.SIGCHLD)
        fcntl.fcntl(fork.connection, fcntl.F_SETFL, os.O_ASYNC)

    def poll(self) -> int | None:
        if self.returncode is None:
            news = select.poll()
            news.register(self._fork.connection, select.POLLIN)
            if news.poll(0):
                self.wait()
        return self.returncode

    def wait(self) -> int:
        if self.returncode is None:
            self.returncode = self._fork.wait()
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


type Process = subprocess.Popen[bytes] | ForkedProcess


@dataclass(frozen=True, slots=True)
class _Server:
    kind: str
    process: subprocess.Popen[bytes]
    requests: socket.socket

    def kill(self) -> None:
        self.requests.close()
        self.process.kill()
        self.process.wait()


class ForkServers:
    """Passes each request to its server, in a thread. It needs Linux.

    Each server holds the imports in memory, so only the `limit` of each kind that were used last
    stay alive.
    """

    def __init__(self, run_marker: str, limit: int) -> None:
        self._limit = limit
        self._marker = f"{run_marker}/{_NAME}"
        self._servers: dict[bytes, _Server] = {}
        self._requests, self._clients = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._thread = threading.Thread(target=self._route, name="fork-servers", daemon=True)
        self._thread.start()

    def start(self, command: processes.Command, marker: str, offer: ForkOffer | None) -> Process:
        """Like `processes.start`. A launcher needs an `offer`, to have its own command forked."""
        if fork := self._fork(command, marker, offer):
            return ForkedProcess(fork)
        if offer is None:
            return processes.start(command, marker)
        offer = replace(offer, descriptor=self._clients.fileno())
        environment = command.environment | {FORK_SERVERS_ENV: offer.encode()}
        command = replace(command, environment=environment)
        return processes.start(command, marker, (offer.descriptor,))

    def _fork(
        self, command: processes.Command, marker: str, offer: ForkOffer | None
    ) -> Fork | None:
        environment = command.environment | {MARKER_ENV: marker}
        if offer is not None:  # The launcher gets the socket after its three streams.
            environment[FORK_SERVERS_ENV] = replace(offer, descriptor=3).encode()
        request = plan_fork(command.arguments, environment, command.folder, offer or ForkOffer())
        if request is None:
            return None
        until = time.monotonic() + _PATIENCE
        with open(os.devnull, "rb") as nothing, command.log.open("ab") as log:
            descriptors = [nothing.fileno(), log.fileno(), log.fileno()]
            if offer is not None:
                descriptors.append(self._clients.fileno())
            return request.send(
                self._clients, descriptors, signal.SIGTERM, lambda: time.monotonic() >= until
            )

    def stop(self) -> None:
        """Kill the servers. Tasks that they have forked run on."""
        self._clients.shutdown(socket.SHUT_WR)
        self._thread.join()
        self._clients.close()

    def _route(self) -> None:
        with self._requests:
            while True:
                wanted, descriptors, _, _ = socket.recv_fds(
                    self._requests, FORK_MESSAGE_BYTES, FORK_DESCRIPTORS
                )
                if not wanted:
                    break
                if not descriptors:  # A client has given up, so its server may be frozen.
                    if wanted in self._servers:
                        self._servers[wanted].kill()
                    continue
                # If the server has failed, the client sees its connection close.
                with contextlib.suppress(OSError):
                    socket.send_fds(self._find_server(wanted).requests, [b"\0"], descriptors)
                for descriptor in descriptors:
                    os.close(descriptor)
        for server in self._servers.values():
            server.kill()

    def _find_server(self, wanted: bytes) -> _Server:
        """Replace a server that was idle for too long or was killed, but not one that has failed,
        because each task would then wait for the imports twice."""
        server = self._servers.pop(wanted, None)
        if server is not None and (code := server.process.poll()) is not None and code <= 0:
            server.requests.close()
            server = None
        if server is None:
            server = self._start_server(Server(**json.loads(wanted)))
            alike = (one for one in self._servers.values() if one.kind == server.kind)
            alive = [one for one in alike if one.process.poll() is None]
            if len(alive) >= self._limit:
                alive[0].kill()
        self._servers[wanted] = server
        return server

    def _start_server(self, wanted: Server) -> _Server:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs, tempfile.TemporaryFile() as output:
            process = subprocess.Popen(
                wanted.arguments,
                env=wanted.environment | {MARKER_ENV: self._marker},
                cwd=wanted.folder,
                stdin=theirs.fileno(),
                stdout=output,  # if the imports fail, they fail again in the task's log
                stderr=subprocess.STDOUT,
                start_new_session=True,
                preexec_fn=processes.terminate_with_parent(os.getpid()),
            )
        return _Server(wanted.kind, process, ours)
