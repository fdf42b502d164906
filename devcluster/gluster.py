"""Configures GlusterFS, the network file system of the StorageClass `shared`.

One server exports a folder, and each node mounts it over FUSE, so each has caches of its own. Both
read their stack of translators from a file, because glusterd would keep state all over the machine.
Like Linux's NFS server, this one treats a client's root as `nobody`.
"""

import collections.abc
import pathlib

from devcluster import settings, shell

PACKAGES = {"glusterfs-client": "glusterfs"}
"""As in `packages.NEEDED`. The client's package also brings the server's program."""
PORT = 24008
FLAGS = ("--no-daemon", "--log-file=-", "--log-level=WARNING")
SERVER_FILE = "gluster-server.vol"
CLIENT_FILE = "gluster-client.vol"
DRIVER = "fedtrain.dev/shared"

_CACHES = ("write-behind", "open-behind", "quick-read", "md-cache")
# The nodes share the machine's folders, so a hostPath cannot lead each to its own mount. A
# FlexVolume driver can, and like NFS it attaches nothing and ignores fsGroup.
_DRIVER_SCRIPT = """#!/usr/bin/env python3
import json, os, subprocess, sys

verb, *arguments = sys.argv[1:]
answer = dict(status="Success")
if verb == "init":
    answer["capabilities"] = dict(attach=False, fsGroup=False)
elif verb == "mount":
    folder = os.path.join({root!r}, json.loads(arguments[1])["folder"])
    subprocess.run(["mount", "--bind", folder, arguments[0]], check=True)
else:  # the kubelet then unmounts by itself
    answer["status"] = "Not supported"
print(json.dumps(answer))
"""


def locate_export(current: settings.Settings) -> pathlib.Path:
    """The server's own folder, in which root keeps its rights."""
    return current.state / "brick"


def configure(current: settings.Settings, nodes: collections.abc.Iterable[settings.Node]) -> None:
    """Write the files of the server and the clients, and each kubelet's volume driver."""
    brick, address = locate_export(current), current.place.node_address
    brick.mkdir(exist_ok=True)
    brick.chmod(0o777)  # the provisioner is squashed too
    server = {
        "storage/posix": [f"directory {brick}"],
        "features/access-control": [],
        "features/locks": [],
        "performance/io-threads": [],
        "protocol/server": [
            "transport-type tcp",
            f"transport.socket.bind-address {address}",
            f"transport.socket.listen-port {PORT}",
            "auth.addr.io-threads.allow *",
            "auth-path io-threads",
            "root-squash on",
        ],
    }
    client = {
        "protocol/client": [
            "transport-type tcp",
            f"remote-host {address}",
            f"remote-port {PORT}",
            "remote-subvolume io-threads",
        ],
        **{f"performance/{cache}": [] for cache in _CACHES},
    }
    shell.write(current.config / SERVER_FILE, _render_stack(server))
    shell.write(current.config / CLIENT_FILE, _render_stack(client))
    for node in nodes:
        node.shared.mkdir(exist_ok=True)
        script = node.volume_plugins / DRIVER.replace("/", "~") / DRIVER.partition("/")[2]
        shell.write(script, _DRIVER_SCRIPT.format(root=str(node.shared)), mode=0o755)


def _render_stack(translators: dict[str, list[str]]) -> str:
    """A volume file in which each translator, with its options, wraps the one before it."""
    lines: list[str] = []
    below: list[str] = []
    for kind, options in translators.items():
        name = kind.partition("/")[2]
        lines += [f"volume {name}", f"  type {kind}"]
        lines += [*(f"  option {option}" for option in options), *below, "end-volume"]
        below = [f"  subvolumes {name}"]
    return "\n".join(lines) + "\n"
