"""`fedtrain allowlist`: rewrite a site's FederatedAllowlist from its consents."""

import argparse
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from fedoperator.cli import parsing as common
from fedoperator.common import escape
from fedoperator.common.errors import UsageError

if TYPE_CHECKING:
    from fedoperator.api.allowlist import Entry
    from fedoperator.client.kube import KubeClient

DESCRIPTION = """\
Rewrite the FederatedAllowlist of a site's cluster, so that it lists the images, claims and Secrets
of the consents that are in force, and nothing else. The API server refuses Jobs of the site's agent
that use anything else.

`fedtrain consent` does this for you. Run this command after you have written, edited or restored
consents in another way, such as with kubectl."""

_ATTEMPTS = 5
_CONFLICT = 409


def add_parser(commands: common.Commands) -> None:
    parser = common.add_command(
        commands,
        "allowlist",
        help="update what your site's agent may run, from the consents",
        description=DESCRIPTION,
        exits={0: "the allowlist matches the consents"},
    )
    common.add_cluster_flags(parser)
    parser.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    from fedoperator.client.kube import KubeClient

    server = KubeClient(options.namespace, options.kubeconfig, options.context)
    if not _serves_allowlists(server):
        raise UsageError("this cluster has no CRD FederatedAllowlist; upgrade the site's chart")
    entries = update(server)
    for entry in entries:
        print(escape.line(f"{entry.name} may run {entry.image}"))
    if not entries:
        print(f"no consent in namespace {server.namespace} allows an image")
    return 0


def update(server: "KubeClient") -> "list[Entry]":
    """Rewrite the allowlist from the consents, and return its entries. Raises Refused."""
    from fedoperator.client.kube import ApiError

    for _ in range(_ATTEMPTS - 1):
        try:
            return _write(server)
        except ApiError as error:
            if error.status != _CONFLICT:
                raise
    return _write(server)


def _write(server: "KubeClient") -> "list[Entry]":
    from fedoperator.api import consent
    from fedoperator.api.allowlist import NAME, PLURAL
    from fedoperator.sites import allowlist

    # Read the allowlist before the consents: if somebody else withdraws a consent and updates the
    # allowlist meanwhile, our write conflicts and cannot bring the entry back.
    is_served = _serves_allowlists(server)
    old = server.read(server.resource_path(PLURAL, NAME)) if is_served else None
    entries = allowlist.derive_entries(
        server.list(server.resource_path(consent.PLURAL)), datetime.now(UTC)
    )
    new = allowlist.make_allowlist(entries)
    if old is not None:
        server.replace({**new, "metadata": old["metadata"] | new["metadata"]}, PLURAL)
    elif is_served:
        server.post(server.resource_path(PLURAL), new)
    _write_config_map(server, {entry.name: entry.image for entry in entries})
    return entries


def _write_config_map(server: "KubeClient", images: dict[str, str]) -> None:
    """Write the images for the agent and the chart of version 0.1, which know no allowlist."""
    from fedoperator.api.allowlist import NAME

    path = server.core_path("configmaps", NAME)
    old = server.read(path)
    if old is not None:
        server.merge_patch(path, {"data": dict.fromkeys(old.get("data", {})) | images})
    elif images:
        server.post(server.core_path("configmaps"), {"metadata": {"name": NAME}, "data": images})


def _serves_allowlists(server: "KubeClient") -> bool:
    """Ask discovery, because a request for an unknown kind may be answered with 403, not 404."""
    from fedoperator.api.allowlist import PLURAL
    from fedoperator.client.kube import GROUP_PATH

    resources = (server.read(GROUP_PATH) or {}).get("resources", [])
    return any(resource["name"] == PLURAL for resource in resources)
