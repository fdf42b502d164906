"""Runs the programs that check and patch models, so that the agent itself never loads numpy."""

import contextlib
import json
import secrets
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence

from fedoperator.sites.agent.transport.client import GatewayClient

Run = Callable[[Sequence[str]], tuple[int, str]]
"""Runs a program with these arguments, and returns its exit code and its last line of output."""

KEEP_SECONDS = 10.0
"""How long a process that is to be kept waits for the next block."""

_SERVE_CALLS = """\
import importlib, json, sys
main = importlib.import_module(sys.argv[1]).main
for line in sys.stdin:
    arguments, marker = json.loads(line)
    if code := main(arguments):
        sys.exit(code)
    print(marker, flush=True)
"""

_kept: dict[str, tuple[subprocess.Popen[bytes], threading.Timer]] = {}
"""An idle process for each module. Whoever removes an entry owns its process."""
_kept_lock = threading.Lock()


@contextlib.contextmanager
def preload_module(
    client: GatewayClient, module: str, pass_fds: Sequence[int] = (), *, keep: bool = False
) -> Iterator[Run]:
    """Start a process that imports a module while a download is still running, and yield a function
    that calls the module's `main` there. After a failure, another call gets a new process. They end
    with the block, or with the agent.

    With `keep`, a process whose call has succeeded also serves the next such block, because for a
    small model the import takes far longer than the work.

    The function raises RequestCancelled if the client is stopped in the meantime.
    """
    assert not (keep and pass_fds), "a process that is kept has only its first block's descriptors"

    def start() -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [sys.executable, "-P", "-c", _SERVE_CALLS, module],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=pass_fds,
            start_new_session=True,  # Ctrl-C must end the agent, but not this process
        )

    process, has_succeeded = (_take(module) if keep else None) or start(), False

    def run(arguments: Sequence[str]) -> tuple[int, str]:
        nonlocal process, has_succeeded
        if process.poll() is not None:
            _end(process)
            process = start()
        has_succeeded, called = False, process
        code, line = client.run_in_thread(lambda: _call(called, arguments)).result()
        has_succeeded = code == 0
        return code, line

    try:
        yield run
    finally:
        if keep and has_succeeded:
            _keep(module, process)
        elif has_succeeded:
            process.communicate()  # without more input, it exits as any program does
        else:
            _end(process)


def _call(process: subprocess.Popen[bytes], arguments: Sequence[str]) -> tuple[int, str]:
    """The exit code of one call, and its last line. The process exits after a failure."""
    assert process.stdin is not None
    assert process.stdout is not None
    marker = secrets.token_hex(16)  # an error may quote the files, which must not pass for success
    with contextlib.suppress(BrokenPipeError):  # its output says why it has ended
        process.stdin.write(json.dumps([arguments, marker]).encode() + b"\n")
        process.stdin.flush()
    last, end = "", f"{marker}\n"
    for line in (one.decode(errors="replace") for one in process.stdout):
        last = line.removesuffix(end).strip() or last
        if line.endswith(end):
            return 0, last
    return process.wait(), last


def _keep(module: str, process: subprocess.Popen[bytes]) -> None:
    timer = threading.Timer(KEEP_SECONDS, lambda: _end(_take(module)))
    timer.daemon = True
    with _kept_lock:
        is_kept = _kept.setdefault(module, (process, timer))[0] is process
    if is_kept:
        timer.start()
    else:
        _end(process)


def _take(module: str) -> subprocess.Popen[bytes] | None:
    with _kept_lock:
        if module not in _kept:
            return None
        process, timer = _kept.pop(module)
    timer.cancel()
    return process


def _end(process: subprocess.Popen[bytes] | None) -> None:
    if process is not None:
        with contextlib.suppress(BrokenPipeError), process:
            process.kill()
