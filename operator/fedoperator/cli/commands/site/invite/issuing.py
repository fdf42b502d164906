"""Writes the invitations into the manifest, and prints their tokens, which are stored nowhere."""

import argparse
import copy
import re
import shlex
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pydantic

from fedoperator.api.secagg_rules import MIN_QUORUM
from fedoperator.api.site import SiteInvitation, SiteSpec
from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands.site.invite import certificates, training_edits
from fedoperator.client import changes, cluster_fields, invited_sites, manifest, training_reader
from fedoperator.client.manifest import Manifest
from fedoperator.common import container_command, escape
from fedoperator.common.errors import UsageError
from fedoperator.protocol import keys
from fedoperator.protocol.joining import Invitation
from fedoperator.sites.gateway_url import parse_address

_CURED_FIELDS = (
    "spec.privacy.budget",
    "spec.recipe.data",
    "spec.strategy.name",
    "spec.compression.codec",
)
"""The fields whose rules ask for scratch volumes, which sites don't need, or for --person."""
_IMAGE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:/@-]{0,399}")


def invite(options: argparse.Namespace) -> int:
    """Raises UsageError, and then leaves the manifest as it was."""
    invited_sites.require_cryptography()
    file, now = options.to, datetime.now(UTC)
    if not _may_become_valid(file):
        manifest.load_valid(str(file), for_cluster=False)
    with manifest.edit(file) as found:
        before = copy.deepcopy(found.training)
        _check_names(found, options)
        old_ca = invited_sites.get_setting(found, invited_sites.CA)
        url, ca = _choose_gateway(found, options)
        _set_site_image(found, options.site_image)
        tokens = {name: keys.generate_key() for name in (*options.names, *options.replace)}
        for name, token in tokens.items():
            end = (now + options.expires).replace(microsecond=0)
            entry = SiteInvitation(digest=keys.hash_key(token), issued_at=now, expires_at=end)
            found.set_site(name, SiteSpec(keys=[], invitation=entry).to_dict())
        for name, spec in found.read_sites().items():
            if name in options.remove:  # it stays, so that `apply` revokes its keys in the cluster
                ended = spec.invitation and spec.invitation.withdraw(now)
                found.set_site(name, SiteSpec(keys=[], invitation=ended).to_dict())
        needs_roster = training_edits.edit(found, options)
        found.check(f"{file} would be invalid")
        folder = file.resolve().parent
        sites = found.read_sites().items()
        others = [
            name
            for name, spec in sites
            if name not in tokens and (spec.keys or spec.open_invitation)
        ]
        if ca == certificates.OWN_CA:
            is_first = old_ca != ca or not others
            certificates.issue(folder, str(parse_address(url).host), may_create_ca=is_first)
        trusted = () if ca == certificates.SYSTEM else certificates.read_authorities(folder / ca)
        lines = invited_sites.complete_roster(found, file)
    old, new = (
        {"metadata": one["metadata"], "spec": one["spec"]} for one in (before, found.training)
    )
    edits = [one for part in new for one in changes.diff(old[part], new[part], part)]
    shown = [changes.format_change(*one) for one in edits if ".annotations" not in one[0]]
    print(
        "\n  ".join(
            [f"updated {file}", *(one for one in shown if invited_sites.PENDING not in one)]
        )
    )
    if _get_noise(found.training) == "Local" and _get_noise(before) != "Local":
        lines.append(
            f"the budget uses local noise, because shared noise needs {MIN_QUORUM} sites; each "
            "site adds all the noise itself, so it needs more people for a good model"
        )
    if ca == certificates.OWN_CA:
        lines.append(f"the gateway's certificate is in {file.parent / certificates.FOLDER}")
    if others and old_ca not in (None, ca):
        remedy = "have them trust both before you change the certificate"
        lines.append(f"warning: {', '.join(others)} still trust only the previous CA; {remedy}")
    if options.earlier and not training_reader.is_run_dir(options.earlier):
        lines.append(
            f"{options.earlier} is not an --out directory, so it must be a training's name"
        )
    invitations = [
        Invitation(url=url, name=name, token=token, needs_roster=needs_roster, authorities=trusted)
        for name, token in tokens.items()
    ]
    for line in (*lines, *_describe_next(found, options, invitations, now + options.expires)):
        print(escape.lines(line))
    return 0


def _may_become_valid(file: Path) -> bool:
    """Whether the manifest is well-formed, and breaks only rules that the edits may satisfy."""
    try:
        found = manifest.load(str(file))
        TrainingSpec.model_validate(cluster_fields.fill_in(found.training).get("spec"))
    except (manifest.UnreadableError, UsageError, pydantic.ValidationError):
        return False
    judged = manifest.validate_all([found.training, *found.sites], for_cluster=False)
    return all(one.field in _CURED_FIELDS for _, problems in judged for one in problems)


def _get_noise(training: dict[str, Any]) -> str | None:
    return (training["spec"].get("privacy") or {}).get("noise")


def _check_names(found: Manifest, options: argparse.Namespace) -> None:
    sites, named = found.read_sites(), [*options.names, *options.replace, *options.remove]
    known = {*sites, *(one["name"] for one in found.training["spec"]["participants"])}
    for name in named:
        if named.count(name) > 1:
            raise UsageError(f"{name} is named twice")
        if name in options.names and name in sites and sites[name].keys:
            raise UsageError(f"{name} has joined; to revoke its keys, use --replace {name}")
        if name not in options.names and name not in known:
            raise UsageError(f"{options.to} has no site {name}; it has {', '.join(sorted(known))}")
    if not named and not sites:
        raise UsageError("name the sites to invite, as in `fedtrain site invite north south west`")


def _choose_gateway(found: Manifest, options: argparse.Namespace) -> tuple[str, str]:
    """Record and return the gateway's URL and CA."""
    url = options.url or invited_sites.get_setting(found, invited_sites.URL)
    if url is None:
        raise UsageError("--url is missing; use one like https://fed.example.org:8443")
    address = parse_address(url)
    if address.scheme != "https" or address.host in ("0.0.0.0", "[::]"):  # noqa: S104
        raise UsageError(f"--url {url}: use https, and the name under which sites reach you")
    known = invited_sites.get_setting(found, invited_sites.CA)
    ca = options.ca or known or certificates.OWN_CA
    if ca == "own":
        ca = certificates.OWN_CA
    elif options.ca not in (None, certificates.SYSTEM):
        path, folder = Path(ca).resolve(), options.to.resolve().parent
        ca = str(path.relative_to(folder) if path.is_relative_to(folder) else path)
    metadata = found.training["metadata"]
    settings = {invited_sites.URL: url, invited_sites.CA: ca}
    metadata["annotations"] = (metadata.get("annotations") or {}) | settings
    return url, ca


def _set_site_image(found: Manifest, given: str | None) -> None:
    """Record the image's name. It goes into the owners' command, where it must not be an option."""
    image = invited_sites.get_setting(found, invited_sites.SITE_IMAGE) if given is None else given
    annotations = found.training["metadata"]["annotations"]
    if not image:
        annotations.pop(invited_sites.SITE_IMAGE, None)
    elif _IMAGE_NAME.fullmatch(image):
        annotations[invited_sites.SITE_IMAGE] = image
    else:
        raise UsageError(f"--site-image: {image[:80]!r} is not an image; use REGISTRY/NAME:TAG")


def _describe_next(
    found: Manifest, options: argparse.Namespace, invitations: Sequence[Invitation], end: datetime
) -> Iterator[str]:
    spec, file = found.training["spec"], shlex.quote(str(options.to))
    if missing := [f"--{name}" for name in ("purpose", "contact") if not spec.get(name)]:
        command = f"fedtrain site invite --to {file} {' TEXT '.join(missing)} TEXT"
        yield f"warning: owners want to know who asks and why; tell them with `{command}`"
    if not spec.get("privacy"):
        yield "warning: you will see each site's updates, which can reveal its data; see --epsilon"
    if options.replace or options.remove:
        yield "on a cluster, the old keys work until you run `fedtrain apply`"
    if not invitations:
        return
    yield f"\nSend each owner their line, privately. It works once, until {end:%Y-%m-%d %H:%M} UTC."
    # The line has no --out, which would let the coordinator choose where the owner's limit is.
    flags = "--resident 10m --ui" if spec.get("recipe") else "--scripts scripts --resident 10m --ui"
    image = invited_sites.get_setting(found, invited_sites.SITE_IMAGE)
    for one in invitations:
        yield f"\n{one.name}:\n  fedtrain site run {flags} --join {one.to_text()}"
        if image:
            scripts = "" if spec.get("recipe") else ", and the scripts mounted and in --scripts"
            yield f"or in a container, with the data folder in place of /srv/data{scripts}:"
            yield f"  {container_command.format_site_command(image, one.to_text())}"
    yield "\nA site on Kubernetes passes the last word to `fedtrain site join -n NAMESPACE`."
    port = parse_address(invitations[0].url).port or 443
    out = shlex.quote(f"runs/{found.training['metadata'].get('name', 'first')}")
    is_own = invited_sites.get_setting(found, invited_sites.CA) == certificates.OWN_CA
    tls = "" if is_own else " --tls-cert FILE --tls-key FILE"
    yield f"Now wait for them, with `fedtrain apply {file}` on a cluster, or else:"
    yield f"  fedtrain run {file} --listen 0.0.0.0:{port}{tls} --out {out} --ui"
