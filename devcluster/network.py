"""Creates and removes the cluster's network namespace and its link to the host.

The cluster's network namespace has its own firewall rules, routes and ports, which disappear with
it. The host has one end of a veth pair, and two routes over this pair. The host's two routes
disappear when the veth pair is deleted.
"""

import pathlib

from devcluster import report, settings, shell

LINK = settings.NAME
PEER = "eth0"


def entering(netns: pathlib.Path) -> tuple[str, ...]:
    """The nsenter command that runs another command in the cluster's network namespace.
    `ip netns exec` would hide cgroups from that command.
    """
    return ("nsenter", f"--net={netns}", "--")


def create(netns: pathlib.Path) -> None:
    """Create the cluster's network namespace, its link to the host and the routes, if they do not
    exist."""
    if not _exists(netns):
        netns.touch()
        shell.run("unshare", f"--net={netns}", "true")
    if not (pathlib.Path("/sys/class/net") / LINK).exists():
        pair = ("type", "veth", "peer", "name", PEER, "netns", netns)
        shell.run("ip", "link", "add", LINK, *pair)
    prefix = settings.LINK_PREFIX
    shell.run("ip", "address", "replace", f"{settings.HOST_ADDRESS}/{prefix}", "dev", LINK)
    shell.run("ip", "link", "set", LINK, "up")
    inside = entering(netns)
    address = f"{settings.NODE_ADDRESS}/{prefix}"
    shell.run(*inside, "ip", "link", "set", "lo", "up")
    shell.run(*inside, "ip", "address", "replace", address, "dev", PEER)
    shell.run(*inside, "ip", "link", "set", PEER, "up")
    # Create a default route, by which some components find their own address.
    shell.run(*inside, "ip", "route", "replace", "default", "via", settings.HOST_ADDRESS)
    shell.run(*inside, "sysctl", "-qw", "net.ipv4.ip_forward=1")
    for network in (settings.POD_CIDR, settings.SERVICE_CIDR):
        shell.run("ip", "route", "replace", network, "via", settings.NODE_ADDRESS, "dev", LINK)


def remove(netns: pathlib.Path) -> None:
    """Delete the cluster's link to the host with its routes, and the cluster's network
    namespace."""
    if (pathlib.Path("/sys/class/net") / LINK).exists():
        try:
            shell.run("ip", "link", "delete", LINK)
        except report.DevclusterError as error:
            # The kernel deletes the link itself, a moment after its namespace has ended.
            if "Cannot find device" not in str(error):
                raise
    if _exists(netns):
        shell.run("umount", netns)
    netns.unlink(missing_ok=True)


def inhabitants(netns: pathlib.Path) -> list[int]:
    """The processes in the network namespace, which all belong to the cluster."""
    if not _exists(netns):
        return []
    ours = netns.stat().st_ino
    found = []
    for entry in (pid / "ns/net" for pid in pathlib.Path("/proc").glob("[0-9]*")):
        try:
            if entry.stat().st_ino == ours:
                found.append(int(entry.parts[2]))
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
    return found


def _exists(netns: pathlib.Path) -> bool:
    """Whether a namespace is mounted on the file (pathlib's is_mount knows folders only)."""
    return netns.exists() and netns.stat().st_dev != netns.parent.stat().st_dev
