"""`fedtrain apply FILE`: check a training, create or change it on a cluster, print the changes."""

import argparse
from typing import TYPE_CHECKING, Any

from fedoperator.cli import parsing as common
from fedoperator.client import manifest
from fedoperator.common.errors import UsageError

if TYPE_CHECKING:
    from fedoperator.client.kube import KubeClient

DESCRIPTION = """\
Create the training in FILE on a cluster, or change the training with the same name. The same
happens with the FederatedSites in FILE. The file is first checked, as by `fedtrain validate`. The
command prints one line for each field that changes, and an error for each field that can no
longer change."""


def add_parser(commands: common.Commands) -> None:
    apply = common.add_command(
        commands,
        "apply",
        help="create a training on a cluster, or change it",
        description=DESCRIPTION,
        exits={0: "the training on the cluster is as in FILE"},
    )
    apply.add_argument(
        "file",
        metavar="FILE",
        help="YAML file with one FederatedTraining and its sites, or - for standard input",
    )
    apply.add_argument("--dry-run", action="store_true", help="only print the changes")
    common.add_cluster_flags(apply)
    apply.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    from fedoperator.client.apply import apply_site, apply_training
    from fedoperator.client.kube import KubeClient

    given = manifest.load_valid(options.file)
    metadata = given.training["metadata"]
    if "name" not in metadata:
        raise UsageError(
            f"{options.file}: metadata.name is missing; apply needs it to find the training"
        )
    namespace = metadata.get("namespace")
    if options.namespace and namespace and options.namespace != namespace:
        where = f"{options.file}: metadata.namespace is {namespace}, but -n is {options.namespace}"
        raise UsageError(f"{where}; remove one of them")
    server = KubeClient(options.namespace or namespace, options.kubeconfig, options.context)
    for document in given.sites:
        _print_changes(
            server, document, apply_site(server, document, options.dry_run), options.dry_run
        )
    lines = apply_training(server, given.training, dry_run=options.dry_run)
    _print_changes(server, given.training, lines, options.dry_run)
    return 0


def _print_changes(
    server: "KubeClient", document: dict[str, Any], lines: list[str] | None, dry_run: bool
) -> None:
    """Print what `fedtrain apply` has changed in a training or site, or would change without
    --dry-run."""
    what = "site " if manifest.is_site(document) else ""
    who = f"{what}{document['metadata']['name']} in namespace {server.namespace}"
    would = "would be " if dry_run else ""
    if lines is None:
        print(f"{who} {would}created")
    elif not lines:
        print(f"{who} already matches the file")
    else:
        print("\n  ".join([f"{who} {would}changed:", *lines]))
