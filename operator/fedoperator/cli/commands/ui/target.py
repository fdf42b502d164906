"""Finds out whether --out or -n means a site, a coordinator, or both."""

import argparse
import os
import shlex
from collections.abc import Callable
from dataclasses import dataclass

from fedoperator.cli import hints, site_flags
from fedoperator.cli.commands.ui.trainings import Trainings
from fedoperator.client import training_reader
from fedoperator.client.kube import ForbiddenError, KubeClient
from fedoperator.common.errors import UsageError
from fedoperator.owner import folder_kinds
from fedoperator.owner.actions import Actions
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.owner.folder_site import FolderSite
from fedoperator.owner.state import reader
from fedoperator.runtime.gateway.gateway_process import KEYS_FILE
from fedoperator.runtime.run_directory import RunDir


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """What the server shows. A namespace has both parts, because it may get either at any time.
    `command` serves it again."""

    command: str = ""
    site: Actions | None = None
    trainings: Trainings | None = None
    server: KubeClient | None = None

    def list_pages(self) -> list[tuple[str, str]]:
        """The title and path of each page that has something to show, and at least one."""
        site, trainings, server = ("This site", "site"), ("Trainings", "trainings"), self.server
        if server is None:
            return [trainings if self.site is None else site]
        if not _ask_if_allowed(ClusterSite(server).exists):
            return [trainings]
        has_trainings = _ask_if_allowed(lambda: server.list(server.resource_path(), limit="1"))
        return [site, trainings] if has_trainings else [site]

    def close(self) -> None:
        if self.site is not None:
            self.site.reader.close()


def resolve(options: argparse.Namespace) -> Target:
    """Raises UsageError."""
    site_flags.default_to_account(options)
    if options.out is None:
        remedy = "set KUBECONFIG, or pass the directory of an agent or a local run as --out"
        server = KubeClient(options.namespace, options.kubeconfig, options.context, remedy=remedy)
        site = Actions(ClusterSite(server), reader.ClusterReader(server))
        flags = hints.format_cluster_flags(options)
        trainings = Trainings(server, flags)
        target = Target(
            command=f"fedtrain ui{flags}", site=site, trainings=trainings, server=server
        )
        target.list_pages()  # a cluster that cannot be reached is an error of the command
        server.retry_timeout = 0.0  # the page shows the error, and asks again by itself
        return target
    if options.namespace is not None:
        raise UsageError("--out is for a directory and -n for a cluster; leave out one of them")
    root = options.out.resolve()
    command = f"fedtrain ui {shlex.quote(str(root))}"
    # A run that waits for invited sites has their keys, but no training yet.
    if training_reader.is_run_dir(str(root)) or os.path.isfile(root / KEYS_FILE):
        source = training_reader.LocalSource(RunDir(root), str(options.out))
        return Target(command=command, trainings=Trainings(source))
    if folder_kinds.is_copy(root):
        raise UsageError(
            f"--out {options.out} is only a copy, so its buttons would not reach the site; pass "
            "the site's namespace as -n, or read the copy with `fedtrain report`"
        )
    if folder_kinds.is_agent_folder(root):
        return Target(command=command, site=Actions(FolderSite(root), reader.FolderReader(root)))
    raise UsageError(
        f"--out {options.out} is not the directory of `fedtrain site run` or `fedtrain run`; "
        "start one of them first"
    )


def _ask_if_allowed(ask: Callable[[], object]) -> bool:
    """A data owner need not be allowed to read trainings, nor a coordinator to read consents."""
    try:
        return bool(ask())
    except ForbiddenError:
        return False
