"""`python -m tests.support.forking.master FD` starts servers for clients, until its input ends.

A client cannot start one itself, because a launcher kills all processes that its command leaves.
"""

import marshal
import os
import select
import socket
import subprocess
import sys
from pathlib import Path


def listen(path: Path) -> socket.socket:
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(str(path))
    listener.listen()
    return listener


def start_server(path: Path, kind: str, variables: dict[str, str]) -> subprocess.Popen[bytes]:
    """Clients can connect at once, and wait while the server imports."""
    with listen(path) as listener:
        fd = listener.fileno()
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "tests.support.forking.server", kind, str(fd)],
            env=variables | {name: os.environ[name] for name in ("PATH", "PYTHONPATH")},
            stdin=subprocess.DEVNULL,
            pass_fds=[fd],
        )


def main(listener: socket.socket) -> None:
    folder = Path(listener.getsockname()).parent
    servers: dict[str, subprocess.Popen[bytes]] = {}
    while sys.stdin not in select.select([sys.stdin, listener], [], [])[0]:
        with listener.accept()[0] as client:
            if message := client.recv(1 << 18):  # it is empty if the client was killed
                name, kind, variables = marshal.loads(message)
                if name not in servers or servers[name].poll() is not None:
                    servers[name] = start_server(folder / name, kind, variables)
    for server in servers.values():
        server.kill()
        server.wait()


if __name__ == "__main__":
    main(socket.socket(fileno=int(sys.argv[1])))
