"""Helm accepts the helm commands on the documentation pages, with this chart."""

import base64
import shlex
import uuid
from collections.abc import Callable

import pytest

from fedoperator.protocol import keys
from tests.support.chart.documents import ROOT
from tests.support.docs import DOCS, commands

# tests/e2e/test_tutorial.py runs the commands of the README and the tutorial, which pull no image.
PAGES = (DOCS / "tutorial" / "install.md", *sorted(DOCS.glob("how-to/*.md")))
ONLY_ONLINE = ("--create-namespace", "--reset-then-reuse-values")
NEED_A_RELEASE = ("helm test ", "helm uninstall ")  # test_upgrade.py and test_install.py run these
COMMANDS = [
    command
    for page in PAGES
    for command in commands(page)
    if command.startswith("helm ") and not command.startswith(NEED_A_RELEASE)
]


def test_the_pages_show_helm_commands() -> None:
    assert len(COMMANDS) > 4


@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_of_helm_renders_the_operator(command: str, helm, bare_helm) -> None:
    """`helm template` takes the same options as `install` and `upgrade`, but needs no cluster."""
    _, verb, release, chart, *rest = shlex.split(command)
    assert verb in ("install", "upgrade")
    options = [word for word in rest if word not in ONLY_ONLINE]
    run = helm if "--reset-then-reuse-values" in rest else bare_helm
    text = run("template", release, ROOT / chart, *options)
    assert "kind: Deployment" in text
    assert "imagePullPolicy: Never" not in text, "the command does not name its images"


@pytest.mark.release
@pytest.mark.apiserver
def test_a_site_gets_a_new_key_after_its_secret_was_deleted(
    helm: Callable[..., str], kubectl
) -> None:
    home = f"site-{uuid.uuid4().hex[:8]}"
    where = (f"--kubeconfig={kubectl.kubeconfig}", f"--namespace={home}")
    values = ("site.name=hospital-a", "site.gateway=https://fed.example.org", "crds.enabled=false")
    options = [f"--set={value}" for value in values]
    helm("install", "fedtrain", ROOT / "charts/fedtrain", *where, *options, "--create-namespace")

    def key() -> str:
        data = kubectl.read("secret", "fedtrain-agent", "-n", home)["data"]["key"]
        return base64.b64decode(data).decode()

    old = key()
    assert kubectl("delete", "secret", "fedtrain-agent", "-n", home)[0] == 0
    upgrade = ("upgrade", "fedtrain", ROOT / "charts/fedtrain", "--reset-then-reuse-values")
    said = helm(*upgrade, *where)
    assert key() != old
    assert f"fedtrain site add hospital-a --key {keys.hash_key(key())}" in said
