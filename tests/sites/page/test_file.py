"""The file that `fedtrain report` writes for a site has no record, log or button."""

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.api.consent_status import CheckReport
from fedoperator.owner.page import document
from fedoperator.owner.state.reader import FolderReader
from fedoperator.rounds.observed import WorkloadStatus
from fedoperator.runtime import status_file
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.trial import files
from tests.support.sites.agent import Agent, agent
from tests.support.sites.checks import read_consent, run_check
from tests.support.sites.offers import NOW
from tests.support.sites.owner_page import NAME, OwnedSite, render_live, site, write_file
from tests.support.sites.privacy_limits import offer

pytestmark = pytest.mark.promise

__all__ = ["agent", "site"]  # fixtures

RECORD = "Ada Byron has gout"


def plant_in_trial(site: OwnedSite, **report: str) -> None:
    site.consents.check(offer(), NOW)
    (site.root / files.FOLDER).mkdir()
    text = RECORD if report.get("details") else ""
    files.write_details(files.details_file(site.folder, NAME), [text])
    site.consents.update_status(NAME, check=CheckReport(id="a", state="Failed", **report))


def plant_in_task(site: OwnedSite) -> None:
    site.allow(work := offer())
    (site.folder.children / work.id).mkdir()
    task = WorkloadStatus(key=work.key, name=work.id, uid="1", created_at=NOW)
    failed = status_file.finished_status(task, 1, site.root / "none", "logs/x.log", RECORD)
    status_file.write(failed, site.folder)
    (site.folder.logs / "x.log").write_text(RECORD)


PLANTS = {
    "trial's details": lambda site: plant_in_trial(site, details="checks/a.txt"),
    "trial's message": lambda site: plant_in_trial(site, message=RECORD),
    "trial's reason": lambda site: plant_in_trial(site, reason=RECORD),
    "failed task": plant_in_task,
    "logged error": lambda site: log.append(site.root, "evaluation failed", {"error": RECORD}),
    "logged message": lambda site: log.append(
        site.root, "withheld", {"reason": RECORD, "message": RECORD}
    ),
}


@pytest.mark.parametrize("where", PLANTS)
def test_a_planted_record_is_on_the_live_page_only(site: OwnedSite, where: str) -> None:
    PLANTS[where](site)
    reader, written = FolderReader(site.root), write_file(site.root)
    assert RECORD in render_live(site.root)
    assert RECORD not in written
    assert "<form" not in written
    assert RECORD not in repr(reader.read(is_live=False)), "it is not even collected"
    assert RECORD not in document.render(reader.read(is_live=True)), "nor rendered if it was"


def test_the_values_of_the_sites_own_variables_are_hidden(site: OwnedSite) -> None:
    site.consents.check(offer(), NOW)
    spec = site.consents.read(NAME).spec
    site.consents.save(NAME, spec.replace(give=spec.give.replace(env={"TOKEN": "hunter2"})))
    assert "TOKEN=hidden" in site.read("waiting")
    assert "hunter2" not in write_file(site.root)


@pytest.mark.processes
def test_what_a_real_script_prints_in_a_trial_stays_out_of_the_file(agent: Agent) -> None:
    agent.coordinator.offer("north", agent.coordinator.model())
    agent.start(RAISES="1")
    assert run_check(agent)[0] == 1
    until(lambda: read_consent(agent).spec.check is None)
    written = write_file(agent.out)
    assert "patient Ada is missing" in render_live(agent.out)
    assert "The trial has failed" in written
    assert "Ada" not in written
