"""`fedtrain apply FILE`: create or update a training and its sites on a cluster."""

import argparse
from typing import TYPE_CHECKING, Any

from fedoperator.cli import parsing
from fedoperator.client import manifest
from fedoperator.common.errors import UsageError

if TYPE_CHECKING:
    from fedoperator.client.kube import KubeClient

DESCRIPTION = """\
Create or update the FederatedTraining and the FederatedSites in FILE. The manifest is validated
first, as with `fedtrain validate`. Changed fields are listed, and changes to immutable fields
are rejected."""


def add_parser(commands: parsing.Commands) -> None:
    apply = parsing.add_command(
        commands,
        "apply",
        help="create or update a training on a cluster",
        description=DESCRIPTION,
        exits={0: "the cluster matches FILE"},
    )
    apply.add_argument(
        "file",
        metavar="FILE",
        help="manifest with one FederatedTraining and its sites, or - for standard input",
    )
    apply.add_argument("--dry-run", action="store_true", help="print changes without applying them")
    parsing.add_cluster_flags(apply)
    apply.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    from fedoperator.client.apply import apply_site, apply_training
    from fedoperator.client.kube import KubeClient

    given = manifest.load_valid(options.file)
    metadata = given.training["metadata"]
    if "name" not in metadata:
        raise UsageError(f"{options.file}: metadata.name is required")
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
    """Print the outcome for one resource; `lines` is None if it is new."""
    what = "site " if manifest.is_site(document) else ""
    who = f"{what}{document['metadata']['name']} in namespace {server.namespace}"
    would = "would be " if dry_run else ""
    if lines is None:
        print(f"{who} {would}created")
    elif not lines:
        print(f"{who} unchanged")
    else:
        print("\n  ".join([f"{who} {would}changed:", *lines]))
