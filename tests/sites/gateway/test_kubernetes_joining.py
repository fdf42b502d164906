"""Sites join a gateway that has only the chart's rights, while `fedtrain apply` waits for them."""

import asyncio
import base64
import json
import uuid
from dataclasses import replace

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.api.consent_status import RequestContext
from fedoperator.cli import main
from fedoperator.client.kube import KubeClient
from fedoperator.owner import proposed_roster
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.protocol import keys
from fedoperator.runtime import roster_terms
from fedoperator.sites.agent import joining
from tests.support.sites.cluster_gateway import account, gateway
from tests.support.sites.invitations import a_manifest, invite
from tests.support.sites.offers import a_consent, an_offer
from tests.support.sites.terminals import Terminal

__all__ = ["account", "gateway"]  # fixtures

pytestmark = pytest.mark.apiserver


@pytest.mark.release
async def test_apply_registers_the_keys_before_it_creates_the_training(
    gateway, kubectl, tmp_path, capsys
):
    await asyncio.to_thread(join_all, gateway, kubectl, tmp_path, capsys)


def join_all(gateway, kubectl, tmp_path, capsys):
    config, home = f"--kubeconfig={kubectl.kubeconfig}", f"--namespace={gateway.harness.namespace}"
    file, away = a_manifest(tmp_path), f"site-{uuid.uuid4().hex[:8]}"
    flags = "--url=https://fed.example.org", "--ca=system", "--holders=north,south"
    sent = invite(file, "north", "south", "west", *flags).values()
    north, *others = (replace(one, url=gateway.url) for one in sent)  # an ingress would end TLS
    stale = file.read_text()
    until(lambda: gateway.work("north") is not None)
    with Terminal(f"fedtrain apply {file} {config} {home}", tmp_path) as apply:
        apply.shows("to join")
        gateway.keys["west"] = others[-1].token
        until(lambda: gateway.ask("west", "POST", "join", body="{}").status == 400)
        assert main.main(["site", "join", north.to_text(), config, f"--namespace={away}"]) == 0
        assert "site.resident=10m" in capsys.readouterr().out
        assert kubectl.read("fedt", home)["items"] == []
        for one in others:
            (tmp_path / one.name).mkdir()
            joining.join(one, joining.KeyFolder(tmp_path / one.name), None, print)
        assert apply.ends() == 0, apply.text

    def read_secret(name, key):
        return base64.b64decode(kubectl.read("secret", name, "-n", away)["data"][key])

    gateway.keys["north"] = read_secret("fedtrain-site-key", "key").decode()
    site, training = kubectl.read("feds", "north", home), kubectl.read("fedt", "digits", home)
    assert site["spec"]["keys"] == [keys.hash_key(gateway.keys["north"])]
    assert north.token not in json.dumps([site, training, gateway.log.read_text(), apply.text])
    request = "north", "GET", "trainings", training["metadata"]["uid"], "roster"
    until(lambda: gateway.ask(*request).status == 200)

    fingerprint = training["spec"]["privacy"]["roster"]
    consent = a_consent(an_offer({"roster": fingerprint}))
    context = RequestContext(proposed_roster=gateway.ask(*request).json["text"])
    consent = consent.with_status(asked=consent.spec.allow, context=context)
    proposed_roster.accept(
        consent, ClusterSite(KubeClient(away, str(kubectl.kubeconfig), None)), fingerprint
    )
    accepted = read_secret("fedtrain-identity", "roster.json")
    assert roster_terms.read_fingerprint(accepted) == fingerprint

    assert (
        kubectl("patch", "feds", "north", home, "--type=merge", '-p={"spec":{"keys":[]}}')[0] == 0
    )
    until(lambda: gateway.ask(*request).status == 401)
    file.write_text(stale)
    assert main.main(["apply", str(file), config, home]) == 1
    assert "could restore an old key" in capsys.readouterr().err
