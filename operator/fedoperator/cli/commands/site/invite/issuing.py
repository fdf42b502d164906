"""Writes the invitations into the manifest, and prints their tokens, which are stored nowhere."""

import argparse
import copy
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

import pydantic

from fedoperator.api.site import SiteInvitation, SiteSpec
from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands.init import run_settings
from fedoperator.cli.commands.site.invite import certificates, summary, training_edits
from fedoperator.client import cluster_fields, invited_sites, manifest
from fedoperator.client.manifest import Manifest
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.local import earlier_run
from fedoperator.protocol import keys
from fedoperator.protocol.joining import Invitation
from fedoperator.sites.gateway_url import parse_address

_CURED_FIELDS = (
    "spec.privacy.budget",
    "spec.recipe.data",
    "spec.strategy.name",
    "spec.compression.codec",
    "spec.adapters",
    "spec.recipe.freezeBase",
)
"""The fields whose rules ask for scratch volumes, which sites don't need, or for --person or
--from."""
_IMAGE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:/@-]{0,399}")


def invite(options: argparse.Namespace) -> int:
    """Raises UsageError, and then leaves the manifest as it was."""
    invited_sites.require_cryptography()
    if not _may_become_valid(options.to):
        manifest.load_valid(str(options.to), for_cluster=False)
    with manifest.edit(options.to) as edited:
        issued = _issue(edited, options, datetime.now(UTC))
    print(summary.describe_edits(issued, options.to))
    for line in summary.list_lines(issued, options):
        print(escape.lines(line))
    return 0


def _issue(edited: Manifest, options: argparse.Namespace, now: datetime) -> summary.Issued:
    """Edit the manifest. Certificates and the roster are written only once it is valid."""
    before = copy.deepcopy(edited.training)
    _check_names(edited, options)
    old_ca = invited_sites.get_setting(edited, invited_sites.CA)
    url, ca = _choose_gateway(edited, options)
    _set_site_image(edited, options.site_image)
    end = (now + options.expires).replace(microsecond=0)
    tokens = _add_invitations(edited, [*options.names, *options.replace], now, end)
    _revoke_sites(edited, options.remove, now)
    reasons = training_edits.edit(edited, options)
    edited.check(f"{options.to} would be invalid")
    if options.earlier:
        earlier_run.check(run_settings.parse_spec(edited.training))

    others = [name for name in _list_admitted(edited) if name not in tokens]
    is_first = old_ca != ca or not others
    trusted = _prepare_trust(options.to.resolve().parent, url, ca, may_create_ca=is_first)
    roster_lines = invited_sites.complete_roster(edited, options.to)

    needs_roster = training_edits.has_roster(edited.training["spec"])
    invitations = [
        Invitation(url=url, name=name, token=token, needs_roster=needs_roster, authorities=trusted)
        for name, token in tokens.items()
    ]
    has_new_ca = old_ca not in (None, ca)
    return summary.Issued(
        before=before,
        edited=edited,
        invitations=invitations,
        expires_at=end,
        with_old_ca=others if has_new_ca else [],
        reasons=reasons,
        remarks=roster_lines,
    )


def _add_invitations(
    edited: Manifest, names: Sequence[str], now: datetime, end: datetime
) -> dict[str, str]:
    """Give each site an invitation in place of its keys. Returns the tokens by the sites' names."""
    tokens = {name: keys.generate_key() for name in names}
    for name, token in tokens.items():
        entry = SiteInvitation(digest=keys.hash_key(token), issued_at=now, expires_at=end)
        edited.set_site(name, SiteSpec(keys=[], invitation=entry).to_dict())
    return tokens


def _revoke_sites(edited: Manifest, names: Sequence[str], now: datetime) -> None:
    """The sites stay in the manifest, so that `apply` revokes their keys in the cluster."""
    for name, spec in edited.read_sites().items():
        if name in names:
            withdrawn = spec.invitation and spec.invitation.withdraw(now)
            edited.set_site(name, SiteSpec(keys=[], invitation=withdrawn).to_dict())


def _list_admitted(edited: Manifest) -> list[str]:
    """The sites that have joined, or still may."""
    return [name for name, spec in edited.read_sites().items() if spec.keys or spec.open_invitation]


def _prepare_trust(folder: Path, url: str, ca: str, *, may_create_ca: bool) -> tuple[bytes, ...]:
    """Issue the gateway's certificate if the CA is fedtrain's own. Returns what sites trust."""
    if ca == certificates.SYSTEM:
        return ()
    if ca == certificates.OWN_CA:
        certificates.issue(folder, str(parse_address(url).host), may_create_ca=may_create_ca)
    return certificates.read_authorities(folder / ca)


def _may_become_valid(file: Path) -> bool:
    """Whether the manifest is well-formed, and breaks only rules that the edits may satisfy."""
    try:
        loaded = manifest.load(str(file))
        TrainingSpec.model_validate(cluster_fields.fill_in(loaded.training).get("spec"))
    except manifest.UnreadableError, UsageError, pydantic.ValidationError:
        return False
    judged = manifest.validate_all([loaded.training, *loaded.sites], for_cluster=False)
    return all(one.field in _CURED_FIELDS for _, problems in judged for one in problems)


def _check_names(edited: Manifest, options: argparse.Namespace) -> None:
    sites, named = edited.read_sites(), [*options.names, *options.replace, *options.remove]
    known = {*sites, *(one["name"] for one in edited.training["spec"]["participants"])}
    for name in named:
        if named.count(name) > 1:
            raise UsageError(f"{name} is named twice")
        if name in options.names and name in sites and sites[name].keys:
            raise UsageError(f"{name} has joined; to revoke its keys, use --replace {name}")
        if name not in options.names and name not in known:
            raise UsageError(f"{options.to} has no site {name}; it has {', '.join(sorted(known))}")
    if not named and not sites:
        raise UsageError("name the sites to invite, as in `fedtrain site invite north south west`")


def _choose_gateway(edited: Manifest, options: argparse.Namespace) -> tuple[str, str]:
    """Record and return the gateway's URL and CA."""
    url = options.url or invited_sites.get_setting(edited, invited_sites.URL)
    if url is None:
        raise UsageError("--url is missing; use one like https://fed.example.org:8443")
    address = parse_address(url)
    if address.scheme != "https" or address.host in ("0.0.0.0", "[::]"):  # noqa: S104
        raise UsageError(f"--url {url}: use https, and the name under which sites reach you")
    known = invited_sites.get_setting(edited, invited_sites.CA)
    ca = options.ca or known or certificates.OWN_CA
    if ca == "own":
        ca = certificates.OWN_CA
    elif options.ca not in (None, certificates.SYSTEM):
        path, folder = Path(ca).resolve(), options.to.resolve().parent
        ca = str(path.relative_to(folder) if path.is_relative_to(folder) else path)
    metadata = edited.training["metadata"]
    settings = {invited_sites.URL: url, invited_sites.CA: ca}
    metadata["annotations"] = (metadata.get("annotations") or {}) | settings
    return url, ca


def _set_site_image(edited: Manifest, given: str | None) -> None:
    """Record the image's name. It goes into the owners' command, where it must not be an option."""
    image = invited_sites.get_setting(edited, invited_sites.SITE_IMAGE) if given is None else given
    annotations = edited.training["metadata"]["annotations"]
    if not image:
        annotations.pop(invited_sites.SITE_IMAGE, None)
    elif _IMAGE_NAME.fullmatch(image):
        annotations[invited_sites.SITE_IMAGE] = image
    else:
        raise UsageError(f"--site-image: {image[:80]!r} is not an image; use REGISTRY/NAME:TAG")
