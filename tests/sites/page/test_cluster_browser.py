"""In a real browser, an owner answers a real agent's request through a real API server."""

import asyncio

import pytest
from playwright.sync_api import expect

from benchmarks.harness.coordinator import until
from tests.support import browser
from tests.support.controller import rbac
from tests.support.sites.audit_logs import read_entries
from tests.support.sites.cluster_agent import IMAGE, NAME, ClusterAgent, agent, coordinator
from tests.support.ui import TYPED_NAME, by_id, press, serving, type_into

__all__ = ["agent", "coordinator"]  # fixtures

pytestmark = [pytest.mark.apiserver, pytest.mark.promise]

RIGHTS = [("fedtrain.dev", "*", "*"), ("", "persistentvolumeclaims", "get")]


def allow_and_withdraw(agent: ClusterAgent, *flags: str) -> None:
    with browser.chromium() as chromium, serving(*flags) as ui:
        reader = browser.Reader(chromium)
        with reader.reading(f"{ui.link}site") as page:
            request = by_id(page, f"request-{NAME}")
            expect(request).to_contain_text(IMAGE)
            type_into(request.get_by_label("Data volume claim"), "scans")
            press(request, "Allow")
            until(lambda: read_entries(agent.claim, "task"), 90)
            press(by_id(page, f"running-{NAME}"), "Withdraw")
            expect(page.locator("#running")).to_contain_text("No training is running")
            until(lambda: read_entries(agent.claim, "consent withdrawn"), 90)
    assert reader.complaints == []


async def test_the_log_names_the_user_of_the_page_and_the_typed_name(agent, tmp_path) -> None:
    kubeconfig, namespace = tmp_path / "owner", agent.harness.namespace
    kubeconfig.write_text(await rbac.account(agent.harness, agent.admin.read_text(), "dpo", RIGHTS))
    agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    flags = f"--namespace={namespace}", f"--kubeconfig={kubeconfig}"
    await asyncio.to_thread(allow_and_withdraw, agent, *flags)  # a browser has its own event loop
    wanted = {"account": f"system:serviceaccount:{namespace}:dpo", "typedName": TYPED_NAME}
    for event in ("consent given", "consent withdrawn"):
        (entry,) = read_entries(agent.claim, event)
        assert entry["author"].items() >= wanted.items()
