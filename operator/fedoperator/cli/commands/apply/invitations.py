"""Waits until the invited sites have joined, and registers their keys with the user's rights."""

import time
from pathlib import Path

from fedoperator.api import site
from fedoperator.client import invited_sites, manifest
from fedoperator.client.apply import apply_site, check_training
from fedoperator.client.kube import Document, KubeClient
from fedoperator.client.manifest import Manifest
from fedoperator.common.errors import UsageError
from fedoperator.local.console import Console

_POLL_INTERVAL = 1.0


def wait_for_keys(server: KubeClient, given: Manifest, file: Path) -> Manifest:
    """The manifest once it is complete. Its sites must be applied. Raises UsageError, also when an
    invitation expires."""
    check_training(server, given.training)
    output, said = Console(), ""
    while True:
        # The file comes first, so that repeating an interrupted command finishes its work.
        lines = invited_sites.register(file, _read_proposals(server))
        before, given = given, manifest.load_valid(str(file))
        for document in given.sites:
            if document not in before.sites:
                apply_site(server, document, dry_run=False)
        for line in lines:
            output.info(line)
        if not invited_sites.is_incomplete(given):
            return given
        if (wait := invited_sites.describe_wait(given, file)) != said:
            output.info(said := wait)
        time.sleep(_POLL_INTERVAL)


def attach_roster(server: KubeClient, given: Manifest) -> Document:
    """The training with the annotation from which the gateway takes its roster."""
    metadata = given.training["metadata"]
    is_invited = invited_sites.get_setting(given, invited_sites.MINIMUM) is not None
    # An existing training keeps its roster, even after one of its sites was removed.
    if not is_invited or server.read(server.resource_path(name=metadata["name"])) is not None:
        return given.training
    if (roster := invited_sites.find_roster(given)) is None:
        return given.training
    annotations = metadata["annotations"] | {site.ROSTER_ANNOTATION: roster}
    return given.training | {"metadata": metadata | {"annotations": annotations}}


def check_file(given: Manifest, file: str) -> None:
    if file == "-" and invited_sites.is_incomplete(given):
        raise UsageError("the keys of invited sites are written to FILE, so it cannot be -")


def _read_proposals(server: KubeClient) -> dict[str, site.KeyProposal]:
    """Those whose invitation is still open in the cluster, where somebody may have withdrawn it."""
    found = {}
    for document in server.list(server.resource_path(site.PLURAL)):
        invitation = site.SiteSpec.model_validate(document["spec"]).open_invitation
        sent = site.SiteStatus.model_validate(document.get("status") or {}).proposal
        if invitation and sent and sent.invitation == invitation.digest:
            found[document["metadata"]["name"]] = sent
    return found
