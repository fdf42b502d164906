"""The sites' tutorial, with the coordinator on one cluster and north on another."""

import contextlib
import re
import shlex
import shutil

import pytest
from playwright.sync_api import expect

from devcluster import cluster, settings, stack
from devcluster.layout import Layout
from fedoperator.cli.commands.init.document import ENCODERS
from fedoperator.cli.commands.site.invite import certificates
from fedtrain.files import hub_download
from tests.support import e2e
from tests.support.docs import ROOT, run
from tests.support.e2e_sites import fedtrain
from tests.support.sites import owners
from tests.support.sites.invitations import invite
from tests.support.sites.terminals import Terminal
from tests.support.sites.tls_proxy import an_entrance
from tests.support.ui import by_id, serving

pytestmark = [pytest.mark.cluster, pytest.mark.release]


def test_three_invited_sites_share_the_noise_and_get_the_model(tmp_path, reader):
    base = tmp_path / "base"  # pods cannot reach the Hub, so each site has a copy
    hub_download.link_files(*hub_download.fetch(ENCODERS[True], None, None, early=False), base)
    run(f"python {ROOT}/examples/09-shared-noise/prepare.py .", tmp_path)
    run(
        "fedtrain init train.csv --test test.csv --text diagnosis --label specialty --split-by "
        "hospital --name triage --epsilon 3 --one-record-per-person --rounds 5 --model base",
        tmp_path,
    )
    with contextlib.ExitStack() as opened:
        enter = opened.enter_context
        enter(e2e.own_cluster(Layout()))
        values = "--set=gateway.host=fed.example.org,gateway.exchange.size=1Gi"
        e2e.helm("upgrade", str(stack.CHART), "--reset-then-reuse-values", "--wait", values)
        gateway = stack.get("service", "fedtrain-gateway", "-n", e2e.NAMESPACE)["spec"]["clusterIP"]
        coordinator, config = settings.settings().number, cluster.kubeconfig()

        enter(cluster.temporary(Layout()))
        here, image = settings.settings().place.host_address, stack.load_recipes(by_digest=True)
        certificates.issue(tmp_path, here, may_create_ca=True)
        url = enter(an_entrance(here, *certificates.list_server_files(tmp_path), (gateway, 80)))
        flags = f"--url={url}", f"--image={image}", "--purpose=Route referrals"
        invitations = invite(tmp_path / "federation.yaml", "north", "south", "west", *flags)
        command = f"fedtrain apply federation.yaml --kubeconfig {config} -n {e2e.NAMESPACE}"
        apply = enter(Terminal(command, tmp_path))
        apply.shows("to join")

        join_cluster(invitations.pop("north"), data=tmp_path / "data/north", base=base)
        page = enter(serving(f"--kubeconfig={cluster.kubeconfig()}", "-n", e2e.NAMESPACE))
        links = {"north": page.link}
        places = {"north": {name: name for name in ("data", "base", "scratch")}}
        for name, one in invitations.items():
            command = f"fedtrain site run --out {name} --resident 10m --ui --join {one.to_text()}"
            links[name] = owners.read_link(enter(Terminal(command, tmp_path)))
            places[name] = {"data": f"data/{name}", "base": base}
        assert apply.ends() == 0, apply.text
        print(apply.text)

        pages = {name: enter(reader.reading(link)) for name, link in links.items()}
        requests = {name: by_id(page, f"request-triage.{name}") for name, page in pages.items()}
        owners.hold_call(requests)
        for name, request in requests.items():
            expect(request).to_contain_text("Route referrals")
            owners.choose_data(request, **places[name])
            owners.allow(request, limit=3)
        with settings.select(coordinator):
            status = e2e.reaches("triage", "Succeeded", seconds=owners.PATIENCE)
            e2e.wait_until("all have it", lambda: fedtrain("site", "list").count("Stored") == 3)
            print(fedtrain("site", "list"))
        assert (status["progress"], status["reason"] == "ParticipantsMissing") == ("5/5", False)
        for page in pages.values():
            expect(page.locator("#results")).to_contain_text(
                "Finished after 5", timeout=owners.LONG
            )


def join_cluster(invitation, **folders):
    """Join, install the chart with the printed command, and fill claims with the `folders`."""
    repository, _, tag = stack.load_controller().rpartition(":")
    printed = fedtrain("site", "join", invitation.to_text())
    flags = re.search("helm upgrade --install fedtrain charts/fedtrain (.*)", printed)[1]
    flags = flags.replace("REGISTRY/controller", f"{repository},image.tag={tag}")
    e2e.helm("upgrade", str(stack.CHART), "--install", "--wait", *shlex.split(flags))
    for name in ("scratch", *folders):
        e2e.create_claim(name)
    bound = "--for=jsonpath={.status.phase}=Bound"
    for name, folder in folders.items():
        stack.kubectl("wait", f"pvc/{name}", bound, "-n", e2e.NAMESPACE)
        for path in filter(lambda path: path.is_file(), folder.rglob("*")):
            target = e2e.find_folder(name) / path.relative_to(folder)
            target.parent.mkdir(exist_ok=True)
            shutil.copyfile(path, target)
