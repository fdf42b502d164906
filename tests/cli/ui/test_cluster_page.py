"""In a real browser, the coordinator follows and suspends a training on a real API server."""

import asyncio

import pytest
from playwright.sync_api import expect

from tests.support import browser
from tests.support.controller.harness import NAME, a_training, harness
from tests.support.ui import press, serving

__all__ = ["harness"]  # a fixture

pytestmark = [pytest.mark.apiserver, pytest.mark.system, pytest.mark.release]


async def test_the_page_follows_a_training_and_suspends_it(harness, kubectl):
    trainer = {"image": "train", "command": ["train"], "env": [{"name": "A", "value": "a-secret"}]}
    await harness.apply(a_training(trainer=trainer))
    await harness.settle()
    flags, loop = ["-n", harness.namespace], asyncio.get_running_loop()

    def wait(step):
        return asyncio.run_coroutine_threadsafe(step, loop).result(browser.SECONDS)

    def read() -> list[str]:  # Playwright needs a thread without an event loop
        with serving(*flags, f"--kubeconfig={kubectl.kubeconfig}") as ui, browser.chromium() as app:
            reader = browser.Reader(app)
            with reader.reading(ui.link) as page:
                page.get_by_role("link", name=NAME, exact=True).press("Enter")
                expect(page.locator("h1")).to_have_text(NAME)
                while wait(harness.status())["phase"] != "Training":
                    assert wait(harness.succeed_all())
                    wait(harness.settle())
                expect(page.locator("#state")).to_contain_text("Round 1 is under way")
                job = next(name for name in wait(harness.jobs()) if "-train-" in name)
                wait(harness.fail(job, 1, "ScriptFailed", "it broke"))
                wait(harness.settle())
                logs = f"fedtrain logs {NAME} {' '.join(flags)}"
                expect(page.locator("#failure-logs")).to_contain_text(logs)
                press(page, "Suspend")
                expect(page.get_by_role("button", name="Resume")).to_be_visible()
                wait(harness.settle())
                expect(page.locator("#next-steps")).to_contain_text(f"fedtrain resume {NAME} -n")
                expect(page.locator("#spec")).to_contain_text("name: A")
                assert "a-secret" not in page.content()
            return reader.complaints

    assert await asyncio.to_thread(read) == []
