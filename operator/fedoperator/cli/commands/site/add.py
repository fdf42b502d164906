"""`fedtrain site add NAME --key DIGEST`: let the agent of a site connect to a cluster's gateway."""

import argparse

from fedoperator.cli import parsing
from fedoperator.common.errors import UsageError

DESCRIPTION = """\
Register a site by creating the FederatedSite NAME with the digest of its key. The digest is not
secret, and `helm install` prints the complete command for the site's owner.

If the site already exists, the key is added to it. A site can have two keys, which lets you
rotate them: add the new key, then remove the old one, and the agent switches by itself."""


def add_parser(commands: parsing.Commands) -> None:
    parser = parsing.add_command(
        commands,
        "add",
        help="register a site with this cluster's gateway",
        description=DESCRIPTION,
        exits={0: "the key is registered"},
    )
    parser.add_argument("name", metavar="NAME", help="site name, as chosen by its owner")
    parser.add_argument(
        "--key",
        metavar="DIGEST",
        required=True,
        help="digest of the site's key, e.g. sha256:7c1e...",
    )
    parsing.add_cluster_flags(parser)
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
