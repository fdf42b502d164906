"""Sites join and work behind a real nginx that demands client certificates."""

import asyncio
import contextlib
import json

import pytest

from benchmarks.harness.nginx import NGINX, nginx
from devcluster.ports import free_ports
from fedoperator.cli import main
from tests.support.sites.cluster_agent import IMAGE, coordinator, working
from tests.support.sites.cluster_gateway import until
from tests.support.sites.invitations import a_manifest, invite
from tests.support.sites.pki import Pki
from tests.support.sites.terminals import Terminal

__all__ = ["coordinator"]  # a fixture

pytestmark = [
    pytest.mark.processes,
    pytest.mark.release,
    pytest.mark.skipif(NGINX is None, reason="nginx is not installed"),
]

SCRIPT = """
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(4, np.float32)}
for rnd in rounds(model):
    model["w"] += 1
    rnd.submit(samples=10)
"""


@pytest.fixture
def pki(tmp_path):
    return Pki(tmp_path)


@pytest.fixture
def members(pki):
    """The CA whose certificates nginx accepts."""
    return pki.ca("members")


@contextlib.contextmanager
def waiting_for_north(home, members):
    """Yields a run behind nginx, and the arguments with which its only site joins."""
    address, file = f"127.0.0.1:{free_ports(1)[0]}", a_manifest(home)
    (home / "train.py").write_text(SCRIPT)
    with nginx(home / "nginx", f"http://{address}", client_ca=members.file) as (url, ca):
        (invitation,) = invite(file, "north", f"--url={url}", "--ca=system").values()
        with Terminal(f"fedtrain run {file} --listen {address} --out out", home) as run:
            run.shows("to join")
            yield run, [invitation.to_text(), f"--ca={ca}"]


def test_a_machine_is_told_what_it_lacks_and_then_finishes_a_training(tmp_path, pki, members):
    with waiting_for_north(tmp_path, members) as (run, joining):
        command = f"fedtrain site run --join {' '.join(joining)} --scripts . --out north --yes"
        own = tmp_path / "north/client.pem"
        with Terminal(command, tmp_path) as agent:
            assert str(own) in agent.shows("client.pem")
            assert "requires a client certificate" in agent.text
            assert agent.ends() == 1
        pki.server("north", members).save_with_key(own)
        with Terminal(f"{command} --exit-when-done", tmp_path) as agent:
            assert (agent.ends(), run.ends()) == (0, 0), agent.text


@pytest.mark.apiserver
def test_a_cluster_joins_with_the_certificate_in_its_secret(
    tmp_path, pki, members, kubectl, capsys
):
    with waiting_for_north(tmp_path, members) as (_, joining):
        join = ["site", "join", *joining, f"--kubeconfig={kubectl.kubeconfig}", "-n", "mutual"]

        def store(issued):  # as in the guide
            issued.save_with_key(file := tmp_path / "client.pem")
            words = "secret", "generic", "fedtrain-site-key", f"--from-file={file}"
            secret = json.loads(kubectl("create", *words, "--dry-run=client", "-o", "json")[1])
            code, said = kubectl("apply", "--server-side", "-n=mutual", "-f-", document=secret)
            assert code == 0, said

        assert main.main(join) == 1
        assert "client.pem in the Secret fedtrain-site-key" in capsys.readouterr().err
        store(pki.server("old", members, (-9, -2)))
        assert main.main(join) == 1
        assert "rejected the client certificate" in capsys.readouterr().err
        store(pki.server("north", members))
        assert main.main(join) == 0
        store(pki.server("renewed", members))
        kept = kubectl.read("secret", "fedtrain-site-key", "-n", "mutual")["data"]
        assert sorted(kept) == ["ca.crt", "client.pem", "joined.json", "key"]


@pytest.mark.apiserver
async def test_an_agent_on_a_cluster_rereads_its_certificate(
    tmp_path, pki, members, harness, kubectl, coordinator
):
    own, log = tmp_path / "client.pem", tmp_path / "agent.log"
    pki.server("north", members).save_with_key(own)

    async def is_refused():
        return "client.pem in the site's Secret" in await asyncio.to_thread(log.read_text)

    with nginx(tmp_path / "nginx", coordinator.url, client_ca=members.file) as (url, ca):
        (tmp_path / "ca.crt").write_bytes(ca.read_bytes())
        async with working(harness, coordinator, kubectl.kubeconfig, tmp_path, url=url) as agent:
            pki.server("old", members, (-9, -2)).save_with_key(own)
            offer = coordinator.offer("north", coordinator.model(), image=IMAGE)
            await until(is_refused, 60)
            pki.server("renewed", members).save_with_key(own)
            await agent.allow(offer)
            await until(agent.job)
            await agent.train(offer)
            await agent.told(offer, "Succeeded")
