"""Sets up a site on the real cluster that is selected, as its owner would."""

import os
import re
import sys

from devcluster import cluster, shell, stack
from tests.support import e2e


def fedtrain(*words, typed=""):
    command = (sys.executable, "-m", "fedoperator.cli", *words, "-n", e2e.NAMESPACE)
    environment = os.environ | {"KUBECONFIG": str(cluster.kubeconfig())}
    return shell.run(*command, stdin=typed, environment=environment, seconds=300)


def install_site(url, certificate):
    """Install a site's chart, and return the command with which the coordinator adds it."""
    repository, _, tag = stack.load_controller().rpartition(":")
    stack.make_namespace(e2e.NAMESPACE)
    notes = e2e.helm(
        *("install", str(stack.CHART), "--wait", f"--set-file=site.caFile={certificate}"),
        f"--set=site.name=north,site.gateway={url},site.exchange.size=1Gi",
        f"--set=image.repository={repository},image.tag={tag}",
    )
    (line,) = re.findall("fedtrain (site add .*)", notes)
    return line.split()


def is_asked():
    consents = stack.get("federatedconsents", "-n", e2e.NAMESPACE)["items"]
    return any(one.get("status", {}).get("state") == "Asked" for one in consents)
