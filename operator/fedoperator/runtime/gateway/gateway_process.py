"""Runs the site gateway alongside `fedtrain run --listen`, and restarts it if it exits.

The parent owns the listening socket, so sites that connect during a restart wait rather than fail.
"""

import errno
import ipaddress
import json
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.errors import UsageError
from fedoperator.protocol.announcement import Announcement
from fedoperator.runtime import local_commands, processes
from fedoperator.runtime.gateway import notice_files
from fedoperator.runtime.log_tail import LogTail
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common.atomic import replace_file

KEYS_FILE = "sites.json"
"""File with the digests of the keys of all sites, which the gateway reads."""

TOKENS_FOLDER = "gateway-tokens"
"""Folder beside the training's file, in which the sites' tokens outlast a run."""

SiteKeys = Mapping[str, Sequence[str]]
"""The digests of each site's keys."""

_POLL_INTERVAL = 1.0
"""Maximum seconds until changed keys and new lines of the gateway's log are noticed."""
OFFERS_CHANGED = signal.SIGURG
"""Tells the gateway to read the offers now. A gateway that is still starting ignores it."""

_RESTART_DELAY = 5.0
"""Minimum seconds between two starts of the gateway."""
_GRACE = 10.0
"""Seconds between SIGTERM and SIGKILL for the gateway, whose last polls and transfers get 7 s."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayAddress:
    """Where the gateway listens: the options --listen, --tls-cert and --tls-key."""

    host: str
    port: int
    tls: tuple[Path, Path] | None = None
    """The files of the TLS certificate and of its key, or None without TLS."""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'https' if self.tls else 'http'}://{host}:{self.port}"


def listen(address: GatewayAddress) -> socket.socket:
    """A socket that listens at the gateway's address. Raises UsageError."""
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except OSError as error:
        raise UsageError(f"--listen: cannot resolve {address.host}") from error
    family, _, _, _, sockaddr = found[0]
    if address.tls is not None:
        load_certificate(*address.tls)
    elif not ipaddress.ip_address(str(sockaddr[0]).partition("%")[0]).is_loopback:
        what = "sites would send keys and updates without encryption"
        raise UsageError(f"--listen: {what}; add --tls-cert and --tls-key, or listen on 127.0.0.1")
    try:
        return socket.create_server(sockaddr[:2], family=family, backlog=1024)
    except OSError as error:
        why = f"{address.host}:{address.port}: {error.strerror}"
        if error.errno == errno.EADDRINUSE:
            why = f"port {address.port} is already in use; free it or choose another port"
        raise UsageError(f"--listen: {why}") from error


def load_certificate(certificate: Path, key: Path) -> ssl.SSLContext:
    """A server's context with the files of --tls-cert and --tls-key. Raises UsageError."""
    for option, path in (("--tls-cert", certificate), ("--tls-key", key)):
        try:
            path.read_bytes()
        except OSError as error:
            raise UsageError(f"{option} {path}: {error.strerror}") from error
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key, password="")
    except OSError as error:
        what = "does not match --tls-key"
        remedy = "use a matching PEM certificate and an unencrypted key"
        raise UsageError(f"--tls-cert {certificate}: {what}; {remedy}") from error
    return context


class GatewayProcess:
    """Supervises the gateway, which `poll` starts. Raises UsageError if `address` cannot be
    bound. `file` is the training's file, if it has one."""

    def __init__(
        self, run_dir: RunDir, address: GatewayAddress, keys: SiteKeys, file: Path | None = None
    ) -> None:
        self.run_dir = run_dir
        self._tokens = None if file is None else file.absolute().parent / TOKENS_FOLDER
        self._tls = address.tls
        self._marker = str(run_dir.root / "gateway")
        processes.kill(self._marker)  # an earlier run's gateway may still use the address
        self._socket = listen(address)
        self.set_keys(keys)
        self._process: subprocess.Popen[bytes] | None = None
        self._spec: TrainingSpec | None = None
        self._announced: Announcement | None = None
        self._started = -_RESTART_DELAY
        self._reported_codes: set[int] = set()
        """Exit codes of the gateway that `poll` has reported; `poll` reports each code once."""
        self._log = run_dir.logs / "gateway.log"
        self._lines = LogTail(self._log)
        self.info: Callable[[str], None] = print
        self.warn: Callable[[str], None] = print
        """Where the gateway's log lines and failures go; the runner connects its console."""
        self.on_poll: Callable[[], None] = lambda: None
        """Called at least once a second, to look for changed keys."""
        self.roster: str | None = None
        """The text of the training's roster, if the gateway is to carry it to the sites."""

    def set_keys(self, keys: SiteKeys) -> None:
        """Make the gateway accept exactly these keys."""
        replace_file(self.run_dir.root / KEYS_FILE, json.dumps(keys, indent=1) + "\n", durable=True)
        self.keys = keys

    def announce(self, training: Training) -> None:
        """Have the gateway tell the sites about the training's state."""
        # A run's base model is known from its start.
        same_spec = self._announced if training.spec is self._spec else None
        self._spec = training.spec
        announcement = Announcement.from_training(training, same_spec, self.roster)
        if announcement != self._announced:
            notice_files.write_announcement(self.run_dir, announcement)
            self._announced = announcement

    @property
    def next_poll_at(self) -> float:
        """Time (monotonic clock) at which `poll` is due."""
        return time.monotonic() + _POLL_INTERVAL

    def poll(self) -> None:
        """Forward the gateway's log, and (re)start it unless it was started moments ago."""
        self.on_poll()
        for line in self._lines.read_new_lines():
            self.info(line)
        if self._process is not None and (code := self._process.poll()) is not None:
            self._process = None
            if code not in self._reported_codes:
                self._reported_codes.add(code)
                how = f"exit code {code}" if code >= 0 else signal.Signals(-code).name
                self.warn(f"the gateway exited with {how}; restarting it")
        if self._process is None and time.monotonic() >= self._started + _RESTART_DELAY:
            self._start()

    def notify(self) -> None:
        """Tell the gateway that an offer was written or withdrawn."""
        if self._process is not None:
            self._process.send_signal(OFFERS_CHANGED)

    def _start(self) -> None:
        self._started = time.monotonic()
        fd, tls = self._socket.fileno(), self._tls
        module = ["-P", "-m", "fedoperator.sites.gateway", str(self.run_dir.root), "--fd", str(fd)]
        files = ["--tls-cert", str(tls[0]), "--tls-key", str(tls[1])] if tls else []
        if self._tokens is not None:
            files += ["--tokens", str(self._tokens)]
        # Over TLS, asyncio imitates sendfile in blocks of 16 KiB, at five times the CPU time.
        plain_reads = {"AIOHTTP_NOSENDFILE": "1"} if tls else {}
        command = processes.Command(
            arguments=[sys.executable, *module, *files],
            environment=local_commands.inherited_env() | plain_reads,
            folder=self.run_dir.root,
            log=self._log,
        )
        try:
            self._process = processes.start(command, self._marker, pass_fds=(fd,))
        except OSError as error:
            self.warn(f"the gateway cannot be started: {error.strerror}")

    def stop(self, should_kill: Callable[[], bool]) -> None:
        """Terminate the gateway and wait for it, killing it at once if `should_kill` is true."""
        self._socket.close()
        if self._process is None:
            return
        self._process.terminate()
        until = time.monotonic() + _GRACE
        while self._process.poll() is None and time.monotonic() < until and not should_kill():
            time.sleep(0.02)
        self._process.kill()
        self._process.wait()
