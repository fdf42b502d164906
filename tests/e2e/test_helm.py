"""Helm waits for a training as for other resources, and the commands in its notes work."""

import json
from pathlib import Path

import pytest

from benchmarks.harness.certificates import a_certificate
from devcluster import binaries, cluster, report, settings, shell, stack
from devcluster.layout import Layout
from tests.support.chart import expected
from tests.support.e2e import (
    NAMESPACE,
    a_federation,
    create_claim,
    own_cluster,
    reaches,
    run_printed,
    status_of,
    wait_until,
)
from tests.support.sites.tls_proxy import an_entrance
from tests.support.tiers import for_release

pytestmark = [pytest.mark.cluster, for_release]

SITE = "hospital"


@pytest.fixture(scope="module")
def image():
    """A cluster of its own, because the tests install further releases."""
    with own_cluster(Layout()) as created:
        yield created.image


def helm(*words: object) -> str:
    where = f"--kubeconfig={cluster.kubeconfig()}"
    return shell.run(binaries.built("helm"), where, *map(str, words), seconds=300)


def install(verb: str, namespace: str, *values: str) -> str:
    """Install or upgrade fedtrain's chart, and return what Helm prints."""
    repository, _, tag = stack.load_controller().rpartition(":")
    given = [f"--set=image.repository={repository},image.tag={tag}", *values]
    return helm(verb, "fedtrain", stack.CHART, "-n", namespace, "--wait", *given)


def write_chart(folder: Path, training: dict) -> Path:
    (folder / "templates").mkdir(exist_ok=True)
    (folder / "Chart.yaml").write_text("{apiVersion: v2, name: one, version: 1.0.0}")
    (folder / "templates" / "training.yaml").write_text(json.dumps(training))
    return folder


def a_short_training(name: str, image: str, **changes) -> dict:
    spec = {"rounds": 1, "quorum": {}, "participants": [{"name": "north"}]}
    return a_federation(name, image, **spec | changes)


def test_helm_waits_for_a_training_that_no_operator_watches(image, tmp_path):
    training = a_short_training("unseen", image)
    training["metadata"]["namespace"] = "default"
    with pytest.raises(report.DevclusterError, match="latest observed generation is 0") as caught:
        helm("install", "one", write_chart(tmp_path, training), "--wait", "--timeout=10s")
    print(caught.value)


def test_an_upgrade_that_edits_a_finished_training_ends(image, tmp_path):
    options = ("-n", NAMESPACE, "--wait", "--timeout=60s")
    helm("install", "one", write_chart(tmp_path, a_short_training("edited", image)), *options)
    reaches("edited", "Succeeded")
    chart = write_chart(tmp_path, a_short_training("edited", image, rounds=3))
    print(helm("upgrade", "one", chart, *options))
    stack.kubectl("wait", "fedt/edited", "-n", NAMESPACE, "--for=condition=Complete")
    assert status_of("edited")["progress"] == "1/1"
    assert "EditIgnored" in stack.kubectl("events", "--for=fedt/edited", "-n", NAMESPACE)


def test_every_command_in_the_notes_of_a_coordinator_and_a_site_runs(image, tmp_path):
    values = "--set=gateway.host=fed.test,gateway.exchange.size=1Gi,networkPolicy.enabled=true"
    printed = run_printed(install("upgrade", NAMESPACE, values))
    gateway = stack.get("service", "fedtrain-gateway", "-n", NAMESPACE)["spec"]["clusterIP"]
    here = settings.settings().place.host_address
    certificate, key = a_certificate(tmp_path, here)
    stack.make_namespace(SITE)
    create_claim("notes", namespace=SITE)
    with an_entrance(here, certificate, key, (gateway, 80)) as url:
        values = f"--set=site.name={SITE},site.gateway={url},site.exchange.size=1Gi"
        notes = install("install", SITE, values, f"--set-file=site.caFile={certificate}")
        to_send, _, own = notes.partition("Review and answer")
        # The coordinator's administrator runs the first command in the operator's namespace.
        printed += run_printed(to_send.rstrip() + f" -n {NAMESPACE}")
        trainer = {"image": stack.load_script("05-sites"), "command": ["python", "train.py"]}
        remote = {"participants": [{"name": "north", "site": SITE}], "trainer": trainer}
        remote["quorum"] = {"deadline": "1h"}
        stack.apply(
            a_short_training("far", image, exchange={"claimName": "fedtrain-sites"}, **remote)
        )
        wait_until("a request", lambda: "Asked" in stack.kubectl("get", "fedc", "-n", SITE))
        printed += run_printed(own.replace("NAME", "far.north").replace("CLAIM", "notes"))
        assert stack.get("fedc", "far.north", "-n", SITE)["spec"]
        stack.kubectl(
            "create", "secret", "generic", "own", "-n", SITE, f"--from-literal=key={'k' * 43}"
        )
        printed += run_printed(
            install("upgrade", SITE, values, "--set=site.secretName=own").partition("Review")[0]
        )
    print(*printed, sep="\n")
    at_site = [command.replace("NAME", "far.north") for command in expected.SITE_COMMANDS]
    wanted = [*expected.COORDINATOR_COMMANDS, *at_site, expected.OWN_KEY_COMMAND]
    assert expected.list_beginnings(printed) == wanted
