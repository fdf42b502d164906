"""An owner and a coordinator use their pages in a real browser, by keyboard alone."""

import csv
import io
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from benchmarks.harness.coordinator import until
from devcluster.ports import free_ports
from fedoperator.cli import main
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.audit import formats, log
from tests.support.browser import overflow
from tests.support.sites.clinic import SCRIPT, Clinic
from tests.support.sites.consent_answers import answers
from tests.support.ui import TYPED_NAME, by_id, press, serving, tab_to, type_into

pytestmark = pytest.mark.processes

EVALUATION = {"baselines": ["Alone"]}
UNTIL = "2999-01-31"
MARKUP = "</script></textarea>\"'><img id=evil src=x onerror=alert(1)>"


@pytest.fixture(autouse=True)
def no_complaints(reader) -> Iterator[None]:
    """Chromium also complains of a response with an error, which a form then shows."""
    reader.complaints.clear()
    yield
    assert [one for one in reader.complaints if "status of 422" not in one] == []


def decide_on_the_page(clinic: Clinic, page: Page) -> str:
    """Returns the audit log that the page offers."""
    first = clinic.start_training("first", evaluation=EVALUATION)
    request = by_id(page, "request-first.north")
    expect(request).to_contain_text("python train.py")
    assert overflow(page) <= 0
    data = request.get_by_label("Data folder")
    type_into(data, "/no/such/folder")
    press(request, "Try it")
    expect(data).to_have_accessible_description(re.compile("'/no/such/folder' is not a folder"))

    (clinic.data / "hold").touch()
    type_into(data, str(clinic.data))
    expect(data).not_to_have_accessible_description(re.compile("is not a folder"))
    press(request, "Try it")
    expect(request).to_contain_text("The trial is running")
    type_into(request.get_by_label("Allow until"), "01312999")
    tab_to(data)
    (clinic.data / "hold").unlink()
    expect(request).to_contain_text("The trial has passed")
    expect(request.get_by_role("button", name="Try it")).to_be_visible()
    expect(data).to_be_focused()
    expect(data).to_have_value(str(clinic.data))
    assert clinic.read_consent("first").spec.allow is None

    (clinic.data / "hold").touch()
    press(request, "Allow")
    expect(page.locator("#live-notice")).to_have_text(f"first.north is allowed until {UNTIL}")
    expect(by_id(page, "running-first.north")).to_contain_text("Round 1 of 1")
    expect(page.locator("#live-notice")).to_be_focused()
    (clinic.data / "hold").unlink()
    assert first.wait(90) == 0
    expect(page.locator("#results")).to_contain_text("Too close to tell")
    expect(page.locator("#results")).to_contain_text(str(clinic.out / "results"))
    expect(page.locator("#log")).to_contain_text("1 model update")
    expect(page.locator("#verdict")).to_contain_text("The log is intact")

    (clinic.data / "hold").touch()
    clinic.start_training("second")
    request = by_id(page, "request-second.north")
    expect(request.get_by_label("Data folder")).to_have_value(str(clinic.data))
    type_into(request.get_by_label("Allow until"), "01312999")
    press(request, "Allow")
    clinic.await_entry("second", "task", role="Train")
    press(by_id(page, "running-second.north"), "Withdraw")
    expect(page.locator("#running")).to_contain_text("No training is running")
    clinic.await_entry("second", "work discarded")
    decided = [one for one in log.read_entries(clinic.out) if one["event"].startswith("consent")]
    assert [one["author"]["typedName"] for one in decided] == [TYPED_NAME] * 3

    tab_to(page.get_by_role("link", name="CSV"))
    with page.expect_download() as download:
        page.keyboard.press("Enter")
    return Path(download.value.path()).read_text("utf-8-sig")


def decide_in_a_terminal(clinic: Clinic, monkeypatch: pytest.MonkeyPatch) -> None:
    answers(monkeypatch, "y\n" * 3)
    flags = f"--out={clinic.out}", f"--data={clinic.data}"
    first = clinic.start_training("first", evaluation=EVALUATION)
    until(lambda: clinic.read_consent("first").status.asked, 90)
    assert main.main(["site", "check", "first.north", *flags]) == 0
    assert main.main(["consent", "first.north", *flags, f"--until={UNTIL}"]) == 0
    assert first.wait(90) == 0

    (clinic.data / "hold").touch()
    clinic.start_training("second")
    until(lambda: clinic.read_consent("second").status.asked, 90)
    assert main.main(["consent", "second.north", *flags, f"--until={UNTIL}"]) == 0
    clinic.await_entry("second", "task", role="Train")
    assert main.main(["consent", "second.north", f"--out={clinic.out}", "--refuse"]) == 0
    clinic.await_entry("second", "work discarded")


def check_metric_is_text(page: Page) -> None:
    expect(page.locator("main")).to_contain_text("</script><img id=evil src=x>")
    assert page.locator("#evil").count() == 0


def export_log(clinic: Clinic, capsys: pytest.CaptureFixture[str]) -> str:
    capsys.readouterr()
    assert main.main(["site", "log", f"--out={clinic.out}", "--csv"]) == 0
    return capsys.readouterr().out


def mask(table: str) -> list[dict[str, str]]:
    """The rows without what differs between any two runs: times, random ids, and their digests."""
    table = re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|check-[0-9a-f]{16}", "ID", table)
    table = re.sub(r"(first|second)-[0-9a-f]{8}", r"\1-ID", table)
    table = re.sub(r"20\d\d-\d\d-\d\dT[0-9:.]+", "TIME", table)
    rows = list(csv.DictReader(io.StringIO(table)))
    for row in rows:
        row["previous"] = ""
        row["details"] = re.sub(r'"author": {[^}]*}', "", row["details"])
        row["details"] = re.sub(r'"receipt": "sha256:\w+"', "", row["details"])
        if row["event"] == "result":  # the receipt counts too, and has the task's duration
            row["summary"] = row["summary"].replace(f"({row['bytes']} B)", "")
            row["bytes"] = ""
        if row["event"] == "consent given":  # its details have the terms
            row["digest"] = ""
    return rows


@pytest.mark.promise
def test_an_owner_needs_no_terminal_and_leaves_the_same_log(tmp_path, reader, monkeypatch, capsys):
    folder, (port,) = tmp_path / "clinic", free_ports(1)
    with Clinic(folder, port) as clinic:
        clinic.start_agent()
        with serving(f"--out={clinic.out}") as ui, reader.reading(ui.link, width=360) as page:
            expect(page.locator("#waiting")).to_contain_text("Nothing waits")
            download = decide_on_the_page(clinic, page)
            check_metric_is_text(page)
        with serving(f"--out={folder / 'first'}") as ui, reader.reading(ui.link) as page:
            check_metric_is_text(page)
        formats.write_sheet(log.read_entries(clinic.out), sheet := io.StringIO())
        assert download == sheet.getvalue()
        clicked = export_log(clinic, capsys)
    folder.rename(tmp_path / "clicked")
    with Clinic(folder, port) as clinic:
        clinic.start_agent()
        decide_in_a_terminal(clinic, monkeypatch)
        typed = export_log(clinic, capsys)
    assert mask(clicked) == mask(typed)
    events = {row["event"] for row in mask(clicked)}
    assert {"trial", "consent given", "result", "model received", "consent withdrawn"} <= events


@pytest.mark.promise
def test_a_changed_request_is_not_allowed_and_foreign_text_stays_text(tmp_path, reader):
    with Clinic(tmp_path, *free_ports(1)) as clinic:
        (clinic.data / "error").write_text(f"error {MARKUP}")
        clinic.start_agent()
        variables = [{"name": "NOTE", "value": f"variable {MARKUP}"}]
        trainer = {"image": "none", "command": ["python", "train.py", MARKUP], "env": variables}
        clinic.start_training("first", trainer=trainer)
        with serving(f"--out={clinic.out}") as ui, reader.reading(ui.link) as page:
            request = by_id(page, "request-first.north")
            expect(request).to_contain_text("<img id=evil")
            type_into(request.get_by_label("Data folder"), MARKUP)
            press(request, "Allow")
            expect(request.locator(".field .problem").first).to_contain_text("<img id=evil")
            type_into(request.get_by_label("Data folder"), str(clinic.data))

            # The page has shown the change by the time of the click, but nobody has read it.
            (clinic.scripts / "<img id=evil src=x>.py").touch()
            expect(request).to_contain_text("<img id=evil src=x>.py")
            for button in ("Allow", "Try it"):
                press(request, button)
                expect(request.locator("[data-error]")).to_contain_text("nothing was done")
                assert clinic.read_consent("first").spec.model_dump(exclude_defaults=True) == {}
            press(request, "I have read the new request")
            press(request, "Try it")
            expect(request).to_contain_text(f"error {MARKUP}")
            assert page.locator("#evil").count() == 0

            (clinic.data / "hold").touch()
            press(request, "Allow")
            clinic.await_entry("first", "task", role="Train")
            (clinic.scripts / "train.py").write_text(f"{SCRIPT}# script {MARKUP}\n")
            expect(request.locator("ins")).to_contain_text(f"script {MARKUP}")
            expect(request.locator(".changed")).to_be_hidden()
            assert page.locator("#evil").count() == 0
            page.reload()
            assert page.locator("#evil").count() == 0

            press(request, "Refuse")
            expect(page.locator("#waiting")).to_contain_text("Nothing waits")
            assert clinic.read_consent("first").spec.allow is None


@pytest.mark.release
def test_a_coordinator_suspends_and_resumes_and_sees_errors_as_text(tmp_path, reader):
    with Clinic(tmp_path, *free_ports(1)) as clinic:
        (clinic.data / "hold").touch()
        variables = [{"name": "DATA", "value": str(clinic.data)}]
        participants = [{"name": "south", "trainer": {"env": variables}}]
        clinic.start_training("first", participants=participants, rounds=2)
        run = RunDir(tmp_path / "first")
        with serving(f"--out={run.root}") as ui, reader.reading(ui.link) as page:
            press(page, "Suspend")
            expect(page.locator("header")).to_contain_text("Suspended")
            assert run.read_training().status.phase == "Suspended"
            (clinic.data / "error").write_text(MARKUP)
            (clinic.data / "hold").unlink()
            press(page, "Resume")
            expect(page.locator("main")).to_contain_text(MARKUP)
            assert page.locator("#evil").count() == 0
            assert json.loads(page.locator("#figures").text_content())["rounds"]

            assert ui.stop() == 0
            expect(page.locator("#live-outage")).to_contain_text("does not answer")
    reader.complaints[:] = [one for one in reader.complaints if "net::ERR_CONNECTION" not in one]
