"""`fedtrain apply FILE`: check a training, create or change it on a cluster, print the changes."""

import argparse
from typing import TYPE_CHECKING, Any

from fedoperator.api import admission, site
from fedoperator.api.training import TrainingSpec
from fedoperator.cli import changes, federation
from fedoperator.cli import options as common
from fedoperator.local.folder import Refused

if TYPE_CHECKING:
    from fedoperator.cli.server import Server

DESCRIPTION = """\
Create the training in FILE on a cluster, or change the training with the same name. The same
happens with the FederatedSites in FILE. The file is first checked, as by `fedtrain validate`. The
command prints one line for each field that changes, and an error for each field that can no
longer change."""


def add(commands: common.Commands) -> None:
    apply = common.command(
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
    common.cluster(apply)
    apply.set_defaults(act=act)


def act(options: argparse.Namespace) -> int:
    from fedoperator.cli.server import Server

    given = federation.checked(options.file)
    metadata = given.training["metadata"]
    if "name" not in metadata:
        raise Refused(
            f"{options.file}: metadata.name is missing; apply needs it to find the training"
        )
    namespace = metadata.get("namespace")
    if options.namespace and namespace and options.namespace != namespace:
        where = f"{options.file}: metadata.namespace is {namespace}, but -n is {options.namespace}"
        raise Refused(f"{where}; remove one of them")
    server = Server(options.namespace or namespace, options.kubeconfig, options.context)
    for document in given.sites:
        _tell(server, document, _site_applied(server, document, options.dry_run), options.dry_run)
    lines = applied(server, given.training, dry_run=options.dry_run)
    _tell(server, given.training, lines, options.dry_run)
    return 0


def _tell(
    server: "Server", document: dict[str, Any], lines: list[str] | None, dry_run: bool
) -> None:
    """Print what `fedtrain apply` has changed in a training or site, or would change without
    --dry-run."""
    what = "site " if federation.is_site(document) else ""
    who = f"{what}{document['metadata']['name']} in namespace {server.namespace}"
    would = "would be " if dry_run else ""
    if lines is None:
        print(f"{who} {would}created")
    elif not lines:
        print(f"{who} already matches the file")
    else:
        print("\n  ".join([f"{who} {would}changed:", *lines]))


def _site_applied(server: "Server", document: dict[str, Any], dry_run: bool) -> list[str] | None:
    """Create a FederatedSite on the cluster, or change the keys of the existing FederatedSite.
    Returns a line for each change, or None if the site is new."""
    metadata = {**document["metadata"], "namespace": server.namespace}
    found = server.read(server.ours(site.PLURAL, metadata["name"]))
    if found is None:
        if not dry_run:
            server.post(server.ours(site.PLURAL), {**document, "metadata": metadata})
        return None
    lines = [changes.line(*change) for change in changes.between(found["spec"], document["spec"])]
    if lines and not dry_run:
        server.replace({**found, "spec": document["spec"]}, site.PLURAL)
    return lines


def applied(
    server: "Server", document: dict[str, Any], *, dry_run: bool = False
) -> list[str] | None:
    """Create the training on the cluster, or change the training that has the same name.

    Returns a line for each change, or None if the training is new. Raises Refused with a line for
    each problem, such as a changed field that is fixed once the training has started.
    """
    metadata = document["metadata"]
    wanted = {**document, "metadata": {**metadata, "namespace": server.namespace}}
    found = server.read(server.ours(name=metadata["name"]))
    if found is None:
        if not dry_run:
            server.post(server.ours(), wanted)
        return None
    lines = _changed(found, wanted)
    if not lines:
        return lines
    problems = admission.problems(found, wanted)
    if problems:
        raise Refused("\n".join(str(problem) for problem in problems))
    if not dry_run:
        # The request contains the training's resourceVersion, so the API server refuses it if
        # another user has changed the training meanwhile.
        server.replace({**found, "spec": document["spec"], "metadata": _merged(found, metadata)})
    return lines


def _changed(found: dict[str, Any], wanted: dict[str, Any]) -> list[str]:
    """A line for each field of the cluster's training that the file changes. If the file leaves out
    a field, the field's default is compared with the training on the cluster."""
    old, new = (TrainingSpec.model_validate(d["spec"]).to_dict() for d in (found, wanted))
    told = [changes.line(*change) for change in changes.between(old, new)]
    for part in ("labels", "annotations"):
        before = found["metadata"].get(part) or {}
        after = {**before, **(wanted["metadata"].get(part) or {})}
        told += [changes.line(*c) for c in changes.between(before, after, f"metadata.{part}")]
    return told


def _merged(found: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
    """The metadata of the cluster's training, with the labels and annotations of the file added."""
    merged = dict(found["metadata"])
    for part in ("labels", "annotations"):
        if given.get(part):
            merged[part] = {**(merged.get(part) or {}), **given[part]}
    return merged
