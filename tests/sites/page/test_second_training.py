"""In a real browser and with a real agent, an owner follows one training and reads the next."""

from datetime import UTC, datetime

import pytest
from playwright.sync_api import Page, expect

from devcluster.ports import free_ports
from tests.support.sites.clinic import Clinic
from tests.support.ui import TYPED_NAME, by_id, press, serving, type_into

pytestmark = [pytest.mark.processes, pytest.mark.promise]


def list_members(clinic: Clinic, *hosted: str) -> list[dict[str, object]]:
    trainer = {"env": [{"name": "DATA", "value": str(clinic.scripts)}]}
    return [{"name": "north", "site": "north"}, *({"name": n, "trainer": trainer} for n in hosted)]


def follow_the_first(clinic: Clinic, page: Page) -> None:
    (clinic.data / "error").write_text("a column is missing")
    (clinic.scripts / "hold").touch()  # south keeps round 1 open
    people = list_members(clinic, "south")
    run = clinic.start_training("first", rounds=2, participants=people, purpose="Read doses")
    request, card = by_id(page, "request-first.north"), by_id(page, "running-first.north")
    type_into(request.get_by_label("Data folder"), str(clinic.data))
    today = datetime.now(UTC).date().isoformat()
    request.get_by_label("Allow until").fill(today)
    press(request, "Allow")
    expect(card).to_contain_text(f"until {today}")
    expect(card).to_contain_text("a column is missing")
    (clinic.data / "error").unlink()
    clinic.await_entry("first", "result", role="Train", round=1)
    expect(card).not_to_contain_text("at your site failed")

    moved = clinic.data.rename(clinic.folder / "moved")
    expect(page.locator("#waiting")).to_contain_text(f"{clinic.data} is gone")  # without a task
    (clinic.scripts / "hold").unlink()
    clinic.await_output("DataMissing")
    expect(card.locator("h3")).to_contain_text("Held up")
    moved.rename(clinic.data)
    expect(page.locator("#waiting")).not_to_contain_text("is gone")
    assert run.wait(120) == 0
    assert "SiteDiskFailed" not in (clinic.folder / "said").read_text()


def test_an_owner_learns_what_is_wrong_and_who_would_get_the_model(tmp_path, reader) -> None:
    with Clinic(tmp_path, *free_ports(1)) as clinic:
        agent = clinic.start_agent()
        with serving(f"--out={clinic.out}") as ui, reader.reading(ui.link) as page:
            follow_the_first(clinic, page)
            people, model = list_members(clinic, "south", "east"), {"from": str(tmp_path / "first")}
            clinic.start_training("second", participants=people, model=model, purpose="Read doses")
            changes = by_id(page, "changes-second.north")
            expect(changes).to_contain_text("The model of the training first after round 2")
            expect(changes).to_contain_text("east is new, says the coordinator")
            expect(changes).to_contain_text("has learned from your data without a privacy budget")

            page.reload()
            expect(page.get_by_label("Your name")).to_have_value(TYPED_NAME)
            press(by_id(page, "request-second.north"), "Refuse")
            clinic.await_entry("second", "consent refused")
            expect(page.locator("#entries")).to_contain_text(f"typed name “{TYPED_NAME}”")
            agent.terminate()
            expect(page.locator("header")).to_contain_text(f"fedtrain site run --out {clinic.out}")
