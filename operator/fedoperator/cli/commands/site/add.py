"""`fedtrain site add NAME --key DIGEST`: let the agent of a site connect to a cluster's gateway."""

import argparse

from fedoperator.cli import parsing as common
from fedoperator.common.errors import UsageError

DESCRIPTION = """\
Create the FederatedSite NAME with the digest of the site's key, which is no secret. The owner of
the site gets the whole command from `helm install`.

If the site exists, the command adds the key to it. A site has at most two keys, so that its owner
can replace one: add the new key, restart the agent, and remove the old key."""


def add_parser(commands: common.Commands) -> None:
    parser = common.add_command(
        commands,
        "add",
        help="let a site connect to this cluster's gateway",
        description=DESCRIPTION,
        exits={0: "the site may connect with this key"},
    )
    parser.add_argument("name", metavar="NAME", help="name of the site, as its owner calls it")
    parser.add_argument(
        "--key",
        metavar="DIGEST",
        required=True,
        help="digest of the key, like sha256:7c1e...",
    )
    common.add_cluster_flags(parser)
    parser.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    from fedoperator.api import API_VERSION, site
    from fedoperator.api.validation import validate
    from fedoperator.client.kube import KubeClient

    server = KubeClient(options.namespace, options.kubeconfig, options.context)
    path = server.resource_path(site.PLURAL)
    found = server.read(f"{path}/{options.name}")
    known = found["spec"]["keys"] if found else []
    if options.key in known:
        print(f"site {options.name} has this key already")
        return 0
    document = {
        "apiVersion": API_VERSION,
        "kind": site.KIND,
        "metadata": {"name": options.name},
        "spec": {"keys": [*known, options.key]},
    }
    if len(known) == 2:
        remedy = f"`kubectl edit feds {options.name}` removes one"
        raise UsageError(f"site {options.name} has two keys already; {remedy}")
    if problems := validate.check_site(document):
        raise UsageError("\n".join(map(str, problems)))
    if found is None:
        server.post(path, document)
    else:
        server.replace({**found, "spec": document["spec"]}, site.PLURAL)
    print(f"site {options.name} may connect to the gateway of namespace {server.namespace}")
    return 0
