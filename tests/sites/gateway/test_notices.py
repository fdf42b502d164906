"""The gateway tells sites about their trainings, and gives the final model to contributors."""

import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness.coordinator import UID, Coordinator, until
from fedoperator.protocol.announcement import Announcement
from fedoperator.protocol.notices import ResultReport, TrainingNotice, parse_notices
from fedoperator.runtime.gateway.notice_files import ANNOUNCEMENT_FILE
from fedoperator.sites.gateway.notice_board import NoticeBoard
from fedtrain import contract


@pytest.fixture(autouse=True)
def new_training(coordinator: Coordinator, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "uid", str(uuid.uuid4()))


def wait_for_notice(coordinator: Coordinator, site: str, phase: str) -> TrainingNotice:
    def read() -> TrainingNotice | None:
        notices, problems = parse_notices(coordinator.ask(site, "GET", "offers").json)
        assert problems == []
        return (notices or {}).get(coordinator.uid)

    until(lambda: (notice := read()) is not None and notice.phase == phase)
    notice = read()
    assert notice is not None
    return notice


def fetch(coordinator: Coordinator, site: str, file: str, **options: Any) -> Any:
    return coordinator.ask(site, "GET", "trainings", coordinator.uid, "result", file, **options)


def report(coordinator: Coordinator, site: str, **body: str) -> int:
    path = "trainings", coordinator.uid, "result"
    return coordinator.ask(site, "POST", *path, body=json.dumps(body)).status


def test_only_a_contributor_gets_the_model_and_never_the_servers_state(
    coordinator: Coordinator, north: str, south: str
) -> None:
    model = coordinator.model(2, strategy="SCAFFOLD", state=10, contributors=[north])
    coordinator.announce(north, south, phase="Succeeded", model=model)
    notice = wait_for_notice(coordinator, north, "Succeeded")
    assert notice.participants == (north,)
    assert notice.result is not None
    assert notice.result.digest == contract.split_digest(model.digest)[0] != model.digest
    sizes = {name: len(fetch(coordinator, north, name).data) for name in notice.result.files}
    assert sizes == notice.result.files
    assert b"lastRound" not in coordinator.ask(north, "GET", "offers").data
    assert "last_folder" not in (coordinator.out / ANNOUNCEMENT_FILE).read_text()
    manifest = fetch(coordinator, north, contract.MANIFEST_FILE).json
    assert (manifest["digest"], manifest["accepted"]) == (notice.result.digest, [])
    part = fetch(coordinator, north, contract.MODEL_FILE, headers={"Range": "bytes=100-199"})
    assert part.data == (coordinator.root / model.path / contract.MODEL_FILE).read_bytes()[100:200]
    assert (coordinator.root / model.path / contract.SERVER_FILE).exists()
    assert contract.SERVER_FILE not in sizes
    assert fetch(coordinator, north, contract.SERVER_FILE).status == 404

    other = wait_for_notice(coordinator, south, "Succeeded")
    assert (other.result, other.withheld) == (None, "NoContribution")
    assert fetch(coordinator, south, contract.MODEL_FILE).status == 410
    assert report(coordinator, south, digest=notice.result.digest) == 410

    assert report(coordinator, north, digest=f"sha256:{'0' * 64}") == 400
    assert report(coordinator, north, digest=notice.result.digest, reason="/srv/a") == 400
    assert report(coordinator, north, digest=notice.result.digest) == 204
    assert coordinator.confirmation(north).result == ResultReport(digest=notice.result.digest)
    assert not coordinator.confirmation(south).is_due

    (coordinator.root / model.path / contract.MANIFEST_FILE).unlink()
    assert wait_for_notice(coordinator, north, "Succeeded").withheld == "ModelMissing"


@pytest.mark.promise
def test_an_earlier_result_goes_to_later_contributors_and_nobody_else(
    coordinator: Coordinator, north: str, south: str
) -> None:
    best = coordinator.model(2, 100, strategy="FedAvg", contributors=["east"])
    last = coordinator.model(7, 200, strategy="FedAvg", contributors=["east", north])
    coordinator.announce(north, south, phase="Succeeded", model=best, last_folder=last.path)
    result = wait_for_notice(coordinator, north, "Succeeded").result
    assert (result.round, result.last_round, result.digest) == (2, 7, best.digest)
    assert fetch(coordinator, north, contract.MANIFEST_FILE).json["digest"] == best.digest
    assert wait_for_notice(coordinator, south, "Succeeded").withheld == "NoContribution"
    assert fetch(coordinator, south, contract.MODEL_FILE).status == 410


def test_the_model_is_withheld_unless_the_training_has_succeeded_and_shares_it(
    coordinator: Coordinator, north: str, south: str
) -> None:
    model = coordinator.model(2, strategy="FedAvg", contributors=[north, south])
    for phase, withheld in (("Training", ""), ("Failed", ""), ("Succeeded", "NotShared")):
        coordinator.announce(north, phase=phase, model=model, is_shared=not withheld)
        notice = wait_for_notice(coordinator, north, phase)
        assert (notice.result, notice.withheld) == (None, withheld)
        assert fetch(coordinator, north, contract.MODEL_FILE).json["reason"] == "ResultNotOffered"
    assert coordinator.ask(south, "GET", "offers").json["trainings"] == {}


def test_an_idle_site_is_unaware_of_the_end_until_it_confirms_the_last_listing(
    coordinator: Coordinator, north: str
) -> None:
    coordinator.announce(north, "absent")
    wait_for_notice(coordinator, north, "Training")
    coordinator.announce(north, "absent", phase="Failed")
    wait_for_notice(coordinator, north, "Failed")  # a stalled agent may never read this answer
    until(lambda: coordinator.confirmation(north).is_unaware)
    assert not coordinator.confirmation("absent").is_unaware  # it has never connected
    mark = coordinator.ask(north, "GET", "offers").json["mark"]
    with ThreadPoolExecutor() as threads:
        threads.submit(coordinator.ask, north, "GET", f"offers?after={mark}")
        until(lambda: not coordinator.confirmation(north).is_unaware)
        coordinator.announce(north)  # this ends the poll


def test_a_site_is_busy_until_it_confirms_a_listing_without_work_or_resident_scripts(
    coordinator: Coordinator, north: str
) -> None:
    offer = coordinator.offer(north, coordinator.model(), resident=True)
    until(lambda: "resident" in coordinator.ask(north, "GET", "offers").json)
    failed = json.dumps({"state": "Failed"})
    assert coordinator.ask(north, "POST", "offers", offer.id, body=failed).status == 204
    coordinator.announce(north, phase="Suspended")
    wait_for_notice(coordinator, north, "Suspended")
    listing = coordinator.ask(north, "GET", "offers").json
    assert "resident" not in listing
    until(lambda: coordinator.confirmation(north).is_busy)
    with ThreadPoolExecutor() as threads:
        poll = threads.submit(coordinator.ask, north, "GET", f"offers?after={listing['mark']}")
        until(lambda: not coordinator.confirmation(north).is_busy)
        coordinator.announce(north)
        assert poll.result().json["resident"] == [coordinator.uid]


@pytest.mark.thorough
def test_sites_are_woken_for_the_end_but_not_for_each_phase_of_a_round(tmp_path: Path) -> None:
    board = NoticeBoard(tmp_path)
    assert board.list_notices("north") is None
    fields: dict[str, Any] = {"uid": UID, "name": "digits", "reason": "", "round": 1, "rounds": 2}
    running = Announcement(**fields, phase="Training", participants={"north": ["a"]})
    for announcements, is_woken in (
        ([running], True),
        ([replace(running, phase="Aggregating", round=2)], False),
        ([replace(running, phase="Suspended")], True),
        ([running], True),
        ([replace(running, phase="Failed")], True),
        ([], True),
    ):
        north, south = board.change_event("north"), board.change_event("south")
        board.post(announcements)
        assert (north.is_set(), south.is_set()) == (is_woken, False)
