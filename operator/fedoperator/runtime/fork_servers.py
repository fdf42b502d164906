"""Starts the servers from which `fedtrain run` forks its recipe tasks, so that it imports once.

A launcher says which server it needs, because only it knows its command's final environment; see
`fedtrain.supervisor.fork_client`. A launcher that gets no answer starts its command as usual.
"""

import contextlib
import json
import os
import socket
import subprocess
import tempfile
import threading
from dataclasses import dataclass, replace

from fedoperator.runtime import processes
from fedtrain.contract import FORK_MESSAGE_BYTES, FORK_SERVERS_ENV, MARKER_ENV

_NAME = "fork-server".ljust(255, "-")
"""The end of a server's mark. Each fork overwrites it with the name of its workload's folder."""


@dataclass(frozen=True, slots=True)
class _Server:
    process: subprocess.Popen[bytes]
    requests: socket.socket

    def kill(self) -> None:
        self.requests.close()
        self.process.kill()
        self.process.wait()


class ForkServers:
    """Passes each launcher's request to its server, in a thread. It needs Linux.

    Each server holds the imports in memory, so only the `limit` that were used last stay alive.
    """

    def __init__(self, run_marker: str, limit: int) -> None:
        self._limit = limit
        self._marker = f"{run_marker}/{_NAME}"
        self._servers: dict[bytes, _Server] = {}
        self._requests, self._launchers = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._thread = threading.Thread(target=self._route, name="fork-servers", daemon=True)
        self._thread.start()

    def start_launcher(self, command: processes.Command, marker: str) -> subprocess.Popen[bytes]:
        """Like `processes.start`, for a launcher that may ask for a fork."""
        descriptor = self._launchers.fileno()
        environment = command.environment | {FORK_SERVERS_ENV: str(descriptor)}
        return processes.start(replace(command, environment=environment), marker, (descriptor,))

    def stop(self) -> None:
        """Kill the servers. Tasks that they have forked run on."""
        self._launchers.shutdown(socket.SHUT_WR)
        self._thread.join()
        self._launchers.close()

    def _route(self) -> None:
        with self._requests:
            while True:
                wanted, descriptors, _, _ = socket.recv_fds(self._requests, FORK_MESSAGE_BYTES, 4)
                if not wanted:
                    break
                if not descriptors:  # A launcher has given up, so its server may be frozen.
                    if wanted in self._servers:
                        self._servers[wanted].kill()
                    continue
                # If the server has failed, the launcher sees its connection close.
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
            alive = [one for one in self._servers.values() if one.process.poll() is None]
            if len(alive) >= self._limit:
                alive[0].kill()
            server = self._start_server(wanted)
        self._servers[wanted] = server
        return server

    def _start_server(self, wanted: bytes) -> _Server:
        command = json.loads(wanted)
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs, tempfile.TemporaryFile() as output:
            process = subprocess.Popen(
                command["arguments"],
                env=command["environment"] | {MARKER_ENV: self._marker},
                cwd=command["folder"],
                stdin=theirs.fileno(),
                stdout=output,  # if the imports fail, they fail again in the task's log
                stderr=subprocess.STDOUT,
                start_new_session=True,
                preexec_fn=processes.terminate_with_parent(os.getpid()),
            )
        return _Server(process, ours)
