"""The audit log names who has made each decision, and credits nobody with another's edit."""

import asyncio
import contextlib
import getpass
import io
import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from fedoperator.cli.main import main
from fedoperator.client.volumes import pod_exec
from fedoperator.owner import claim_reader, cluster_site
from fedoperator.sites.records.audit import formats, log, sentences
from tests.support.controller import rbac
from tests.support.sites import cluster_agent
from tests.support.sites.audit_logs import read_entries, site_log
from tests.support.sites.cluster_agent import IMAGE, agent, coordinator
from tests.support.sites.cluster_gateway import until
from tests.support.sites.consent_answers import answers
from tests.support.sites.offers import NOW, an_offer
from tests.support.sites.owner_forms import OwnerPage
from tests.support.sites.owner_page import NAME, OwnedSite, site, write_file

__all__ = ["agent", "coordinator", "site"]  # fixtures

pytestmark = pytest.mark.promise

LOGIN, TYPED = getpass.getuser(), "Head of research"
ON_THE_PAGE = f"on a page served by {LOGIN}, under the typed name “{TYPED}”"


@pytest.fixture(autouse=True)
def outside_a_pod(monkeypatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)


def list_authors(root: Path) -> list[tuple[str, str]]:
    found = ((one["event"], sentences.describe_author(one)) for one in log.read_entries(root))
    return [(event, author) for event, author in found if author]


def read_last(site: OwnedSite) -> tuple[str, str]:
    site.agent.poll()
    return list_authors(site.root)[-1]


def test_a_terminal_names_the_login_and_yes_is_marked(site, monkeypatch, capsys) -> None:
    site.consents.check(an_offer(), NOW)
    assert main(["consent", NAME, f"--out={site.root}", "--refuse"]) == 0
    assert read_last(site) == ("consent refused", f"by {LOGIN}")
    answers(monkeypatch, "y\n")
    site.consents.prompt(an_offer())
    assert read_last(site) == ("consent given", f"by {LOGIN}")
    site.allow(an_offer(args=["--other"]))
    assert "--yes" in read_last(site)[1]
    assert main(["consent", NAME, f"--out={site.root}", "--refuse"]) == 0
    assert read_last(site) == ("consent withdrawn", f"by {LOGIN}")
    site.command("limit", 3)
    assert read_last(site) == ("limit set", f"by {LOGIN}")
    capsys.readouterr()
    assert site_log(site.root) == 0
    assert capsys.readouterr().out.count(f"by {LOGIN}") == 5


def test_the_page_marks_a_typed_name_which_stays_out_of_ledgers_and_saved_pages(site) -> None:
    site.consents.check(an_offer(), NOW)
    page = OwnerPage(site.root, author=TYPED)
    page.press("allow")
    assert read_last(site) == ("consent given", ON_THE_PAGE)
    page.press("withdraw")
    assert read_last(site) == ("consent withdrawn", ON_THE_PAGE)
    site.command("limit", 4)
    page.press("limit", limit=3)
    assert read_last(site) == ("limit set", ON_THE_PAGE)

    assert ON_THE_PAGE in page.read("log")
    formats.write_sheet(log.read_entries(site.root), sheet := io.StringIO())
    assert sheet.getvalue().count(ON_THE_PAGE) == 3
    assert TYPED not in write_file(site.root)
    files = (path for path in site.root.rglob("*") if path.is_file())
    holders = {path.name for path in files if TYPED.encode() in path.read_bytes()}
    assert holders == {log.LOG_FILE, f"{NAME}.yaml"}


def test_no_typed_name_keeps_an_owner_from_answering(site) -> None:
    site.consents.check(an_offer(), NOW)
    OwnerPage(site.root, author="\x1b[2J\n\ud800" * 500).press("refuse")
    event, author = read_last(site)
    assert (event, author.isprintable(), len(author) < 200) == ("consent refused", True, True)


@pytest.mark.parametrize("restarts", [False, True])
def test_an_edit_has_no_author_even_if_it_brings_an_answer_back(site, restarts: bool) -> None:
    site.consents.check(an_offer(), NOW)
    OwnerPage(site.root, author=TYPED).press("allow")
    file = site.root / "consents" / f"{NAME}.yaml"
    answered = yaml.safe_load(file.read_text())
    edited = answered | {"spec": answered["spec"] | {"liveLoss": True}}
    for document in (edited, answered, edited, answered):
        file.write_text(yaml.safe_dump(document))
        site.agent.poll()
        if restarts:
            site.agent.restart()
    unknown = "author unknown"
    authors = [author for _, author in list_authors(site.root)]
    assert authors == [unknown, ON_THE_PAGE, unknown, unknown]


def test_the_account_of_a_pod_is_nobody(site, monkeypatch) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "kubernetes")
    site.command("limit", 3)
    assert read_last(site) == ("limit set", "author unknown")


@pytest.mark.apiserver
async def test_a_cluster_names_the_kubernetes_user(agent, tmp_path, monkeypatch, capsys) -> None:
    """No kubelet runs here, so the command for the agent's pod runs as a process instead."""

    @contextlib.contextmanager
    def execute(_server, _pod, _container, command):
        command = [sys.executable if word == "python" else word for word in command]
        yield SimpleNamespace(finish=lambda: subprocess.check_output(command, timeout=120))

    monkeypatch.setattr(pod_exec, "execute", execute)
    monkeypatch.setattr(claim_reader, "list_agents", lambda _: [{"metadata": {"name": "agent"}}])
    monkeypatch.setattr(cluster_site, "_ROOT_IN_POD", agent.claim)
    rules = [("fedtrain.dev", "*", "*")]
    kubeconfig, namespace = tmp_path / "owner", agent.harness.namespace
    kubeconfig.write_text(await rbac.account(agent.harness, agent.admin.read_text(), "dpo", rules))
    flags = [f"--namespace={namespace}", f"--kubeconfig={kubeconfig}"]
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)

    async def is_asked() -> bool:
        return "asked" in (await agent.consent()).get("status", {})

    async def is_withdrawn() -> bool:
        return bool(read_entries(agent.claim, "consent withdrawn"))

    await until(is_asked)
    answers(monkeypatch, "y\n")
    assert await asyncio.to_thread(main, ["consent", cluster_agent.NAME, *flags]) == 0
    await until(agent.job)
    assert main(["consent", cluster_agent.NAME, "--refuse", *flags]) == 0
    await until(is_withdrawn)
    told = await agent.told(offer, "ConsentWithdrawn")
    assert "dpo" not in json.dumps(told.to_document())
    assert main(["privacy", "limit", "3", *flags]) == 0
    capsys.readouterr()
    assert main(["privacy", "show", *flags]) == 0
    assert "epsilon 0.00 of 3" in capsys.readouterr().out
    user = f"by system:serviceaccount:{namespace}:dpo"
    events = "consent given", "consent withdrawn", "limit set"
    assert list_authors(agent.claim) == [(event, user) for event in events]
