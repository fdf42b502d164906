"""Words what `fedtrain site invite` has done, and what the coordinator must do next."""

import argparse
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from fedoperator.api.initial_model import split_round
from fedoperator.api.secagg_rules import MIN_QUORUM
from fedoperator.cli.commands.site.invite import certificates, reasons
from fedoperator.client import changes, invited_sites, training_reader
from fedoperator.client.manifest import Manifest
from fedoperator.common import container_command, escape
from fedoperator.common.formatting import join_first
from fedoperator.common.no_proxy import is_loopback
from fedoperator.protocol.joining import Invitation
from fedoperator.sites.gateway_url import parse_address

_UNLISTED = ("metadata.annotations", "spec.purpose", "spec.contact")
"""fedtrain's own notes, and the texts that the user has just typed."""

type Change = tuple[str, Any, Any]
"""A field's path below its section, and its old and new value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Issued:
    """What the command has done.

    Attributes:
        before: the training's document before the edits.
        with_old_ca: the other sites, if the gateway's CA is no longer the one that they trust.
        reasons: why each field has changed, by its path.
        remarks: what there is to say about the roster.
    """

    before: dict[str, Any]
    edited: Manifest
    invitations: Sequence[Invitation]
    expires_at: datetime
    with_old_ca: Sequence[str]
    reasons: Mapping[str, str]
    remarks: Sequence[str]

    @property
    def has_own_ca(self) -> bool:
        return invited_sites.get_setting(self.edited, invited_sites.CA) == certificates.OWN_CA


def describe_edits(issued: Issued, file: Path) -> str:
    """A line for each section of the training that has changed, and each reason for that."""
    groups: dict[tuple[str, str], list[Change]] = {}
    for path, old, new in reasons.list_changes(issued.before, issued.edited.training):
        section = ".".join(path.split(".")[:2])
        if section not in _UNLISTED and new != invited_sites.PENDING:
            field = path.removeprefix(section).removeprefix(".")
            groups.setdefault((section, issued.reasons.get(path, "")), []).append((field, old, new))
    lines = [f"updated {file}"]
    for (section, reason), group in groups.items():
        if section == "spec.participants":
            lines.append(f"{section}: now {_describe_participants(group[0][2])}")
        else:
            why = f", because {reason}" if reason else ""
            lines.append(escape.line(f"{section}: {_describe_changes(group)}{why}"))
    return "\n  ".join(lines)


def _describe_participants(participants: Sequence[dict[str, Any]]) -> str:
    names = [one["name"] if one.get("site") else f"{one['name']} (hosted)" for one in participants]
    return join_first(names, 10)


def _describe_changes(group: Sequence[Change]) -> str:
    """Such as `name FedProx → FedAdam; removed mu`."""
    parts, removed = [], []
    for field, old, new in group:
        if new is None:
            removed.append(field)
        else:
            values = [changes.format_value(one) for one in (old, new) if one is not None]
            parts.append(f"{field} {' → '.join(values)}".lstrip())
    if removed:
        parts.append(f"removed {', '.join(removed)}".rstrip())
    return "; ".join(parts)


def list_lines(issued: Issued, options: argparse.Namespace) -> Iterator[str]:
    """All that follows the edits. It quotes the manifest, so it must be escaped."""
    yield from issued.remarks
    yield from _list_remarks(issued, options)
    yield from _list_reminders(issued.edited.training["spec"], options)
    if issued.invitations:
        yield from _describe_invitations(issued)
        yield from _describe_start(issued, options.to)


def _list_remarks(issued: Issued, options: argparse.Namespace) -> Iterator[str]:
    if _get_noise(issued.edited.training) == "Local" and _get_noise(issued.before) != "Local":
        yield (
            f"the budget uses local noise, because shared noise needs {MIN_QUORUM} sites; each "
            "site adds all the noise itself, so it needs more people for a good model"
        )
    if issued.has_own_ca:
        yield f"the gateway's certificate is in {options.to.parent / certificates.FOLDER}"
    if issued.with_old_ca:
        remedy = "have them trust both before you change the certificate"
        yield f"warning: {', '.join(issued.with_old_ca)} still trust only the previous CA; {remedy}"
    if options.earlier and not training_reader.is_run_dir(split_round(options.earlier)[0]):
        yield f"{options.earlier} is not an --out directory, so it must be a training's name"


def _get_noise(training: dict[str, Any]) -> str | None:
    return (training["spec"].get("privacy") or {}).get("noise")


def _list_reminders(spec: dict[str, Any], options: argparse.Namespace) -> Iterator[str]:
    missing = [f"--{name} TEXT" for name in ("purpose", "contact") if not spec.get(name)]
    if missing:
        command = f"fedtrain site invite --to {shlex.quote(str(options.to))} {' '.join(missing)}"
        yield f"warning: owners want to know who asks and why; tell them with `{command}`"
    if not spec.get("privacy") and spec.get("rounds") != 0:
        yield "warning: you will see each site's updates, which can reveal its data; see --epsilon"
    if options.replace or options.remove:
        yield "on a cluster, the old keys work until you run `fedtrain apply`"


def _describe_invitations(issued: Issued) -> Iterator[str]:
    end, has_recipe = issued.expires_at, bool(issued.edited.training["spec"].get("recipe"))
    yield f"\nSend each owner their line, privately. It works once, until {end:%Y-%m-%d %H:%M} UTC."
    # The line has no --out, which would let the coordinator choose where the owner's limit is.
    flags = "--resident 10m --ui" if has_recipe else "--scripts scripts --resident 10m --ui"
    image = invited_sites.get_setting(issued.edited, invited_sites.SITE_IMAGE)
    for one in issued.invitations:
        yield f"\n{one.name}:\n  fedtrain site run {flags} --join {one.to_text()}"
        if image:
            scripts = "" if has_recipe else ", and the scripts mounted and in --scripts"
            yield f"or in a container, with the data folder in place of /srv/data{scripts}:"
            yield f"  {container_command.format_site_command(image, one.to_text())}"
    yield "\nA site on Kubernetes passes the last word to `fedtrain site join -n NAMESPACE`."
    # Even this URL gets no --out in the line, because a real owner may reach it through a tunnel.
    if is_loopback(str(parse_address(issued.invitations[0].url).host)):
        yield (
            "If you play several sites yourself, append `--out NAME` to each line, so that each "
            "has its own privacy limit. Never send an owner a line with --out."
        )


def _describe_start(issued: Issued, path: Path) -> Iterator[str]:
    file = shlex.quote(str(path))
    address = _choose_listen_address(issued.invitations[0].url)
    out = shlex.quote(f"runs/{issued.edited.training['metadata'].get('name', 'first')}")
    tls = "" if issued.has_own_ca else " --tls-cert FILE --tls-key FILE"
    yield f"Now wait for them, with `fedtrain apply {file}` on a cluster, or else:"
    yield f"  fedtrain run {file} --listen {address}{tls} --out {out} --ui"


def _choose_listen_address(url: str) -> str:
    """All interfaces, unless the URL says that the sites connect from this machine."""
    address = parse_address(url)
    host, port = str(address.host), address.port or 443
    if not is_loopback(host):
        return f"0.0.0.0:{port}"
    if host == "localhost":
        return f"127.0.0.1:{port}"
    return shlex.quote(f"{host}:{port}")
