"""`fedtrain apply FILE`: check a training, create or change it on a cluster, print the changes."""

import argparse
from typing import TYPE_CHECKING, Any

from fedoperator.api import site
from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation import validate
from fedoperator.cli import parsing as common
from fedoperator.client import changes, manifest
from fedoperator.runtime.run_directory import UsageError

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


def apply_site(server: "KubeClient", document: dict[str, Any], dry_run: bool) -> list[str] | None:
    """Create a FederatedSite on the cluster, or change the keys of the existing FederatedSite.
    Returns a line for each change, or None if the site is new."""
    metadata = {**document["metadata"], "namespace": server.namespace}
    existing = server.read(server.resource_path(site.PLURAL, metadata["name"]))
    if existing is None:
        if not dry_run:
            server.post(server.resource_path(site.PLURAL), {**document, "metadata": metadata})
        return None
    lines = [
        changes.format_change(*change)
        for change in changes.diff(existing["spec"], document["spec"])
    ]
    if lines and not dry_run:
        server.replace({**existing, "spec": document["spec"]}, site.PLURAL)
    return lines


def apply_training(
    server: "KubeClient", document: dict[str, Any], *, dry_run: bool = False
) -> list[str] | None:
    """Create the training on the cluster, or change the training that has the same name.

    Returns a line for each change, or None if the training is new. Raises Refused with a line for
    each problem, such as a changed field that is fixed once the training has started.
    """
    metadata = document["metadata"]
    desired = {**document, "metadata": {**metadata, "namespace": server.namespace}}
    existing = server.read(server.resource_path(name=metadata["name"]))
    if existing is None:
        if not dry_run:
            server.post(server.resource_path(), desired)
        return None
    lines = _list_changes(existing, desired)
    if not lines:
        return lines
    problems = validate.check_training(existing, desired)
    if problems:
        raise UsageError("\n".join(str(problem) for problem in problems))
    if not dry_run:
        # The request contains the training's resourceVersion, so the API server refuses it if
        # another user has changed the training meanwhile.
        server.replace(
            {**existing, "spec": document["spec"], "metadata": _merge_metadata(existing, metadata)}
        )
    return lines


def _list_changes(existing: dict[str, Any], desired: dict[str, Any]) -> list[str]:
    """A line for each field of the cluster's training that the file changes. If the file leaves out
    a field, the field's default is compared with the training on the cluster."""
    old, new = (TrainingSpec.model_validate(d["spec"]).to_dict() for d in (existing, desired))
    lines = [changes.format_change(*change) for change in changes.diff(old, new)]
    for part in ("labels", "annotations"):
        before = existing["metadata"].get(part) or {}
        after = {**before, **(desired["metadata"].get(part) or {})}
        lines += [
            changes.format_change(*c) for c in changes.diff(before, after, f"metadata.{part}")
        ]
    return lines


def _merge_metadata(existing: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
    """The metadata of the cluster's training, with the labels and annotations of the file added."""
    merged = dict(existing["metadata"])
    for part in ("labels", "annotations"):
        if given.get(part):
            merged[part] = {**(merged.get(part) or {}), **given[part]}
    return merged
