"""Creates and removes the cluster's network namespace and its link to the host.

The cluster's network namespace has its own firewall rules, routes and ports, which disappear with
it. The host has one end of a veth pair, and two routes over this pair. The host's two routes
disappear when the veth pair is deleted. A second node has a namespace of its own, which is linked
to the first in the same way, so the host never has to forward packets.
"""

import collections.abc
import pathlib

from devcluster import report, settings, shell

PEER = "eth0"
_SECOND_LINK = "eth1"


def entering(netns: pathlib.Path) -> tuple[str, ...]:
    """The nsenter command that runs another command in the cluster's network namespace.
    `ip netns exec` would hide cgroups from that command.
    """
    return ("nsenter", f"--net={netns}", "--")


def create(place: settings.Place, nodes: collections.abc.Sequence[settings.Node]) -> None:
    """Create the nodes' network namespaces, links and routes, if they do not exist."""
    first, *others = nodes
    inside = entering(first.netns)
    behind = (place.pod_cidr, place.service_cidr, *(node.address for node in others))
    _connect(first, (), place.name, behind)
    shell.run(*inside, "ip", "address", "replace", f"{settings.DNS_ADDRESS}/32", "dev", "lo")
    for node in others:
        _connect(node, inside, _SECOND_LINK, (node.pod_cidr,))


def _connect(
    node: settings.Node, outside: tuple[str, ...], link: str, networks: tuple[str, ...]
) -> None:
    """Link a node to the namespace that `outside` enters, and route `networks` to the node."""
    if not _exists(node.netns):
        node.netns.touch()
        shell.run("unshare", f"--net={node.netns}", "true")
    if f" {link}@" not in shell.run(*outside, "ip", "-oneline", "link"):
        pair = ("type", "veth", "peer", "name", PEER, "netns", node.netns)
        shell.run(*outside, "ip", "link", "add", link, *pair)
    inside, prefix = entering(node.netns), settings.LINK_PREFIX
    for side, address, device in ((outside, node.gateway, link), (inside, node.address, PEER)):
        shell.run(*side, "ip", "address", "replace", f"{address}/{prefix}", "dev", device)
        shell.run(*side, "ip", "link", "set", device, "up")
    shell.run(*inside, "ip", "link", "set", "lo", "up")
    # Create a default route, by which some components find their own address.
    shell.run(*inside, "ip", "route", "replace", "default", "via", node.gateway)
    shell.run(*inside, "sysctl", "-qw", "net.ipv4.ip_forward=1")
    for network in networks:
        shell.run(*outside, "ip", "route", "replace", network, "via", node.address, "dev", link)


def remove(link: str, netns: pathlib.Path) -> None:
    """Delete the cluster's link to the host with its routes, and the cluster's network
    namespace."""
    if (pathlib.Path("/sys/class/net") / link).exists():
        try:
            shell.run("ip", "link", "delete", link)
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
        except FileNotFoundError, ProcessLookupError, PermissionError:
            continue
    return found


def _exists(netns: pathlib.Path) -> bool:
    """Whether a namespace is mounted on the file (pathlib's is_mount knows folders only)."""
    return netns.exists() and netns.stat().st_dev != netns.parent.stat().st_dev
