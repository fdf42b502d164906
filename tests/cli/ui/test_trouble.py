"""In a real browser, both pages say what is wrong, and how a run has ended."""

import os
import re
import signal
from pathlib import Path

import pytest
from playwright.sync_api import expect

from benchmarks.harness.coordinator import until
from devcluster.ports import free_ports
from tests.support.sites.clinic import Clinic
from tests.support.ui import by_id, serving

pytestmark = [pytest.mark.processes, pytest.mark.release]


@pytest.fixture
def clinic(tmp_path):
    with Clinic(tmp_path, *free_ports(1)) as clinic:
        yield clinic


def signal_children(run, number: int) -> None:
    """The gateway is one of them."""
    for child in Path(f"/proc/{run.pid}/task/{run.pid}/children").read_text().split():
        os.kill(int(child), number)


def test_an_owner_sees_a_coordinator_that_is_not_there_yet_frozen_or_gone(clinic, reader):
    clinic.start_agent()
    with serving(f"--out={clinic.out}") as ui, reader.reading(ui.link) as page:
        notice = page.locator("header").get_by_text("no connection to the coordinator")
        expect(notice).to_be_visible()
        run = clinic.start_training("first")
        expect(by_id(page, "request-first.north")).to_be_visible()
        expect(notice).to_be_hidden()
        signal_children(run, signal.SIGSTOP)
        expect(notice).to_be_visible(timeout=55_000)  # before the request itself times out
        signal_children(run, signal.SIGCONT)
        expect(notice).to_be_hidden()
        run.kill()
        expect(notice).to_be_visible()


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_run_shows_its_result_before_it_ends_by_itself(clinic, reader, is_hidden):
    (clinic.data / "hold").touch()
    people = [{"name": "north", "trainer": {"env": [{"name": "DATA", "value": str(clinic.data)}]}}]
    run = clinic.start_training("first", "--ui", participants=people, evaluation={})
    said = clinic.folder / "said"
    until(lambda: "your page is at" in said.read_text(), 60)
    with reader.reading(re.search(r"your page is at (\S+)", said.read_text())[1]) as page:
        page.evaluate(f"Object.defineProperty(document, 'hidden', {{value: {int(is_hidden)}}})")
        expect(page.locator("#state")).to_contain_text("under way")
        (clinic.data / "hold").unlink()
        assert run.wait(120) == 0
        expect(page.locator("#state")).to_contain_text("The training finished")
        expect(page.locator("#advice")).to_contain_text("fedtrain export")
        expect(page.locator("#live-notice")).to_contain_text("has ended")
        expect(page.locator("#live-notice")).to_contain_text(f"fedtrain ui {clinic.folder}/")
        page.wait_for_timeout(2500)  # long enough for another refresh
        expect(page.locator("#live-outage")).to_be_empty()
