"""A coordinator and its sites in network namespaces, with a limited line to each site.

The namespaces have no other route, so nothing in them can reach the machine's own network. They
have no names either, and disappear with their last process.
"""

import contextlib
import os
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks import programs
from benchmarks.federations import watching

COORDINATOR = "192.0.2.1"
"""The coordinator's address, from a block that is reserved for documentation (RFC 5737)."""


@dataclass(frozen=True, slots=True)
class Line:
    """The rate in each direction, counted in IP packets, and the round trip of an empty line."""

    bits_per_second: float = 100e6
    round_trip: float = 0.040


@dataclass(frozen=True, slots=True)
class Host:
    """A network namespace, which the process `pid` keeps alive."""

    pid: int

    @property
    def namespace(self) -> str:
        return f"/proc/{self.pid}/ns/net"

    def wrap(self, command: Sequence[object]) -> list[str]:
        """The command that runs `command` on this host."""
        return ["nsenter", f"--net={self.namespace}", *map(str, command)]

    def configure(self, *commands: str) -> None:
        """Run commands of ip(8)."""
        batch = "\n".join(commands)
        subprocess.run(self.wrap(["ip", "-batch", "-"]), input=batch, text=True, check=True)

    def listens(self, port: int) -> bool:
        sockets = Path(f"/proc/{self.pid}/net/tcp").read_text().splitlines()[1:]
        return any(
            local.endswith(f":{port:04X}") and state == "0A"
            for _, local, _, state, *_ in map(str.split, sockets)
        )


@dataclass(frozen=True, slots=True)
class Network:
    """The hosts, and for each site the file with the counters of its line."""

    coordinator: Host
    sites: Sequence[Host]
    counters: Sequence[Path]


def find_obstacle() -> str:
    """Why this machine cannot make the network, or "" if it can."""
    probe = ["unshare", "--net", "ip", "tuntap", "add", "dev", "probe", "mode", "tun"]
    tried = subprocess.run(probe, capture_output=True, text=True, check=False)
    return (tried.stderr.strip() or "failed") if tried.returncode else ""


def require() -> None:
    """Exit with a message if this machine cannot make the network."""
    programs.require("cc", "ip", "nsenter", "unshare")
    if obstacle := find_obstacle():
        raise SystemExit(f"this benchmark needs root, network namespaces and TUN: {obstacle}")


@contextlib.contextmanager
def connect(folder: Path, line: Line, sites: int) -> Iterator[Network]:
    """Make the network for the duration of the block. Its files go into `folder`."""
    program = folder / "line"
    subprocess.run(["cc", "-O2", "-o", program, Path(__file__).with_name("line.c")], check=True)
    with contextlib.ExitStack() as stack:
        coordinator, *hosts = (_add_host(stack) for _ in range(1 + sites))
        coordinator.configure(f"address add {COORDINATOR}/32 dev lo")
        counters = [folder / f"line-{index}.txt" for index in range(sites)]
        for index, (site, path) in enumerate(zip(hosts, counters, strict=True)):
            device, address = f"line{index}", f"192.0.2.{10 + index}"
            ends = [device, site.namespace, coordinator.namespace]
            limits = [str(line.bits_per_second), str(line.round_trip)]
            with path.open("wb") as out:
                process = stack.enter_context(
                    subprocess.Popen([program, *ends, *limits], stdout=out)
                )
            stack.callback(process.kill)
            watching.until(lambda path=path: path.stat().st_size > 0, 10, "the start of a line")
            site.configure(f"address add {address}/32 dev lo")
            _add_route(site, device, address, COORDINATOR)
            _add_route(coordinator, device, COORDINATOR, address)
        yield Network(coordinator, hosts, counters)


def _add_host(stack: contextlib.ExitStack) -> Host:
    # `cat` ends when its input closes, even if this process is killed.
    keeper = subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE)
    host = Host(stack.enter_context(keeper).pid)
    own = os.readlink("/proc/self/ns/net")
    watching.until(lambda: os.readlink(host.namespace) != own, 10, "the start of a namespace")
    host.configure("link set lo up")
    return host


def _add_route(host: Host, device: str, own: str, other: str) -> None:
    # CUBIC is Linux's default; naming it makes the figures independent of the machine's setting.
    host.configure(
        f"link set {device} gso_max_size 16384 up",
        f"route add {other}/32 dev {device} src {own} congctl cubic",
    )
