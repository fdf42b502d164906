"""Finds out whether the NAME of `describe` or `logs` means a site, and reads its consents."""

import argparse
import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from fedoperator.api.consent import PLURAL
from fedoperator.client import training_reader
from fedoperator.common.errors import UsageError
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.storage import CLAIM

if TYPE_CHECKING:
    from fedoperator.client.kube import Document, KubeClient
    from fedoperator.sites.records.consent.coverage import Consent

_CONSENT_NAME = re.compile(r"[a-z]([-a-z0-9]*[a-z0-9])?\.[a-z]([-a-z0-9]*[a-z0-9])?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """An agent's folder or a site's namespace, with the consents that the user asks about.

    Args:
        flags: The options that select the site in a command.
        errors: Why some consents are invalid, by their name.
    """

    flags: str
    consents: list["Consent"]
    errors: dict[str, str]
    folder: RunDir | None = None
    server: "KubeClient | None" = None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add NAME and --out."""
    parser.add_argument(
        "name",
        metavar="NAME",
        help="training name on the cluster, or the --out directory of a local run; at a site, "
        "TRAINING.PARTICIPANT or the agent's directory",
    )
    parser.add_argument(
        "--out",
        metavar="DIR",
        type=Path,
        help="agent directory in which to look for TRAINING or TRAINING.PARTICIPANT",
    )


def resolve(options: argparse.Namespace) -> Site | None:
    """The site that NAME and --out select, or None if NAME is a coordinator's training."""
    if options.out is not None:
        if not is_agent_folder(options.out):
            remedy = "for a local run, pass its directory as NAME"
            raise UsageError(f"--out {options.out} is not the directory of an agent; {remedy}")
        return read_folder(options.out, options.name)
    if is_agent_folder(Path(options.name)):
        return read_folder(Path(options.name), None)
    if _CONSENT_NAME.fullmatch(options.name) and not os.path.lexists(options.name):
        return _read_cluster(options)
    return None


def is_agent_folder(path: Path) -> bool:
    is_site = any(os.path.isdir(path / name) for name in ("sent", "consents"))
    return is_site and not training_reader.is_run_dir(str(path))


def is_copy(path: Path) -> bool:
    """Whether `fedtrain site log --copy` has made the folder, so that no agent has run in it."""
    has_run = any(os.path.lexists(path / name) for name in ("sent", ".lock"))
    return os.path.isdir(path / "audit") and not has_run


def is_site_namespace(server: "KubeClient") -> bool:
    """Whether the namespace has a site's consents or its agent's claim. Raises UsageError."""
    if server.list(server.resource_path(PLURAL)):
        return True
    return server.read(server.core_path("persistentvolumeclaims", CLAIM)) is not None


def read_namespace(server: "KubeClient") -> Site:
    """All consents of a site on a cluster. Raises UsageError."""
    documents = server.list(server.resource_path(PLURAL))
    return _parse_documents(server, sorted(documents, key=lambda one: one["metadata"]["name"]))


def read_folder(given: Path, wanted: str | None = None) -> Site:
    """The consents in an agent's folder, or those of the `wanted` name. Raises UsageError."""
    from fedoperator.sites.records import activity_file
    from fedoperator.sites.records.consent import yaml_file
    from fedoperator.sites.records.consent.folder import ConsentFolder

    folder = RunDir(given.resolve())
    store = ConsentFolder(folder.root / "consents")
    paths = sorted(store.folder.glob("[!.]*.yaml"))
    chosen = [path for path in paths if wanted in (None, path.stem, path.stem.partition(".")[0])]
    if wanted is not None and not chosen:
        names = ", ".join(path.stem for path in paths) or "none"
        raise UsageError(f"{given} has no request {wanted[:90]!r}; its requests: {names}")
    files = [yaml_file.load(path) for path in chosen]
    errors = {file.consent.name: file.errors[0] for file in files if file.errors}
    running = activity_file.read(folder)
    consents = [file.consent.with_status(activity=running.get(file.consent.name)) for file in files]
    return Site(flags=store.flags, consents=consents, errors=errors, folder=folder)


def _read_cluster(options: argparse.Namespace) -> Site:
    from fedoperator.client.kube import KubeClient

    remedy = "set KUBECONFIG, or pass the agent's directory as --out"
    server = KubeClient(options.namespace, options.kubeconfig, options.context, remedy=remedy)
    document = server.read(server.resource_path(PLURAL, options.name))
    if document is None:
        what = f"namespace {server.namespace} has no FederatedConsent {options.name}"
        raise UsageError(
            f"{what}; check the namespace (-n), or pass the agent's directory as --out"
        )
    return _parse_documents(server, [document])


def _parse_documents(server: "KubeClient", documents: list["Document"]) -> Site:
    from fedoperator.sites.records.consent.coverage import parse_consent

    parsed = [parse_consent(one["metadata"]["name"], one) for one in documents]
    errors = {consent.name: str(problems[0]) for consent, problems in parsed if problems}
    consents = [consent for consent, _ in parsed]
    return Site(flags=f"-n {server.namespace}", consents=consents, errors=errors, server=server)
