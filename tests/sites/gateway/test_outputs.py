"""The gateway receives outputs in pieces, and publishes each output completely or not at all."""

import json
import os
import random
import resource
import subprocess
import sys
import time
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness.coordinator import Coordinator, receipt_of, until
from fedoperator.protocol.chunks import (
    CRC_HEADER,
    MAX_CHUNK_BYTES,
    Chunk,
    format_crc,
    missing_chunks,
)
from fedoperator.protocol.offers import Offer, Progress
from fedtrain import contract
from fedtrain.contract import Role

pytestmark = pytest.mark.processes

UPDATE = random.Random(1).randbytes(1000)


@pytest.fixture
def offer(coordinator: Coordinator, north: str) -> Offer:
    """A training task that the gateway offers to the site north."""
    return offered(coordinator, north)


def offered(coordinator: Coordinator, site: str, **task: Any) -> Offer:
    model = None if task.get("role") is Role.INIT else coordinator.model()
    offer = coordinator.offer(site, model, **task)
    until(lambda: offer.id in coordinator.ask(site, "GET", "offers").json["work"])
    return offer


def send(coordinator: Coordinator, offer: Offer, place: str, piece: Chunk, **headers: str) -> int:
    """Send the gateway a piece of the update `UPDATE`, and return the HTTP status of the answer."""
    data = UPDATE[piece.start : piece.stop]
    return coordinator.send(offer, place, "update.safetensors", data, piece, **headers).status


def test_pieces_arrive_twice_and_in_any_order(coordinator: Coordinator, offer: Offer) -> None:
    place = coordinator.begin(offer)
    pieces = 2 * list(missing_chunks(len(UPDATE), [], 99))
    random.Random(2).shuffle(pieces)
    with ThreadPoolExecutor(4) as threads:
        statuses = threads.map(lambda piece: send(coordinator, offer, place, piece), pieces)
        assert set(statuses) == {204}
    receipt = receipt_of(offer, len(UPDATE))
    answer = coordinator.publish(offer, place, receipt)
    assert (answer.status, answer.json) == (200, {"receipt": receipt})
    folder = coordinator.root / offer.task.output
    assert (folder / "update.safetensors").read_bytes() == UPDATE
    assert {path.name for path in folder.iterdir()} == {"update.safetensors", "receipt.json"}
    result = {"samples": 10, "seconds": 0.0, "metrics": {"loss": 0.5}}
    progress = coordinator.progress(offer)
    assert progress is not None
    assert progress.state == "Succeeded"
    assert result.items() <= (progress.result or {}).items()


def test_a_killed_gateway_has_kept_all_confirmed_pieces(
    coordinator: Coordinator, offer: Offer
) -> None:
    place = coordinator.begin(offer)
    first, *others = missing_chunks(len(UPDATE), [], 400)
    assert send(coordinator, offer, place, first) == 204
    coordinator.kill()
    coordinator.start()
    assert {send(coordinator, offer, place, piece) for piece in others} == {204}
    assert coordinator.publish(offer, place, receipt_of(offer, len(UPDATE))).status == 200
    folder = coordinator.root / offer.task.output
    assert (folder / "update.safetensors").read_bytes() == UPDATE


def test_a_gateway_that_shuts_down_finishes_receiving_a_chunk(
    coordinator: Coordinator, offer: Offer
) -> None:
    place, site = coordinator.begin(offer), offer.task.participant

    def body() -> Iterator[bytes]:
        yield UPDATE[:500]
        time.sleep(0.5)
        assert coordinator.process is not None
        coordinator.process.terminate()
        time.sleep(1)
        yield UPDATE[500:]

    headers = {"Content-Range": "bytes 0-999/1000", CRC_HEADER: format_crc(zlib.crc32(UPDATE))}
    path = f"offers/{offer.id}/output/update.safetensors?folder={place}"
    answer = coordinator.ask(site, "PUT", path, body=body(), headers=headers)
    assert (answer.status, answer.headers["Connection"]) == (204, "close")
    assert coordinator.process is not None
    assert coordinator.process.wait(timeout=10) == os.EX_OK
    coordinator.start()


def test_a_damaged_piece_is_sent_again(coordinator: Coordinator, offer: Offer) -> None:
    place = coordinator.begin(offer)
    piece = Chunk(0, 500, 1000)
    for body, headers in (
        (UPDATE[:500], {CRC_HEADER: "00000000"}),
        (UPDATE[:501], {}),
        (UPDATE[:499], {}),
    ):
        answer = coordinator.send(offer, place, "update.safetensors", body, piece, **headers)
        assert (answer.status, answer.json["reason"]) == (400, "DamagedPiece")
    assert send(coordinator, offer, place, piece) == 204


@pytest.mark.parametrize(
    ("headers", "status", "reason"),
    [
        ({"Content-Range": "bytes 0-9/*"}, 400, "PieceInvalid"),
        ({CRC_HEADER: "123"}, 400, "PieceInvalid"),
        (
            {"Content-Range": f"bytes 0-{MAX_CHUNK_BYTES}/{MAX_CHUNK_BYTES + 1}"},
            413,
            "PieceTooLarge",
        ),
        ({"Content-Range": f"bytes 0-9/{2**40}"}, 400, "FileTooLarge"),
    ],
)
def test_a_piece_with_wrong_headers_is_refused(
    coordinator: Coordinator, offer: Offer, headers: dict[str, str], status: int, reason: str
) -> None:
    place = coordinator.begin(offer)
    answer = coordinator.send(
        offer, place, "update.safetensors", b"0123456789", Chunk(0, 10, 10), **headers
    )
    assert (answer.status, answer.json["reason"]) == (status, reason)


@pytest.mark.parametrize(
    "name",
    ["model.safetensors", "manifest.json", "..%2Freceipt.json", "%2e%2e", "a%00b", "x" * 999],
)
def test_a_site_sends_only_the_files_of_its_output(
    coordinator: Coordinator, offer: Offer, name: str
) -> None:
    place = coordinator.begin(offer)
    answer = coordinator.send(offer, place, name, b"{}", Chunk(0, 2, 2))
    assert answer.status in (400, 404)
    assert not list((coordinator.root / offer.task.output).parent.glob("*/*"))


def test_an_output_with_a_missing_byte_is_not_published(
    coordinator: Coordinator, offer: Offer
) -> None:
    place = coordinator.begin(offer)
    receipt = receipt_of(offer, len(UPDATE))
    answer = coordinator.publish(offer, place, receipt)
    assert (answer.status, answer.json["missing"]) == (409, ["update.safetensors"])
    assert send(coordinator, offer, place, Chunk(0, 999, 1000)) == 204
    answer = coordinator.publish(offer, place, receipt)
    assert (answer.status, answer.json["missing"]) == (409, ["update.safetensors"])
    assert not (coordinator.root / offer.task.output).exists()
    assert send(coordinator, offer, place, Chunk(999, 1000, 1000)) == 204
    assert coordinator.publish(offer, place, receipt).status == 200


@pytest.mark.parametrize(
    "changes",
    [{"training": "2"}, {"round": 2}, {"participant": "west"}, {"attempt": 2}, {"samples": -1}],
)
def test_a_receipt_of_other_work_is_refused(
    coordinator: Coordinator, offer: Offer, changes: dict[str, Any]
) -> None:
    place = coordinator.begin(offer)
    assert send(coordinator, offer, place, Chunk(0, 1000, 1000)) == 204
    answer = coordinator.publish(offer, place, receipt_of(offer, len(UPDATE), **changes))
    assert (answer.status, answer.json["reason"]) == (400, "ReceiptInvalid")
    assert not (coordinator.root / offer.task.output).exists()


def test_the_first_of_two_agents_publishes(coordinator: Coordinator, offer: Offer) -> None:
    places = [coordinator.begin(offer) for _ in range(2)]
    first, second = (receipt_of(offer, len(UPDATE), samples=samples) for samples in (1, 2))
    for place in places:
        assert send(coordinator, offer, place, Chunk(0, 1000, 1000)) == 204
    assert coordinator.publish(offer, places[0], first).json["receipt"] == first
    assert coordinator.publish(offer, places[1], second).json["receipt"] == first
    again = coordinator.ask(offer.task.participant, "POST", "offers", offer.id, "output")
    assert (again.status, again.json["receipt"]) == (200, first)


def test_a_new_training_with_an_old_name_has_its_own_outputs(
    coordinator: Coordinator, offer: Offer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def published(offer: Offer) -> Path:
        """Send an output for the offered work, and return the file of the published receipt."""
        place, text = coordinator.begin(offer), receipt_of(offer, len(UPDATE))
        assert send(coordinator, offer, place, Chunk(0, 1000, 1000)) == 204
        assert coordinator.publish(offer, place, text).status == 200
        return coordinator.root / offer.task.output / "receipt.json"

    old = published(offer)
    coordinator.withdraw(offer)
    monkeypatch.setattr(coordinator, "uid", "2a2b3c4d-0000-4000-8000-000000000000")
    again = offered(coordinator, offer.task.participant)
    assert again.workload_name == offer.workload_name
    new = published(again)
    uids = [json.loads(path.read_text())["training"] for path in (old, new)]
    assert uids == [offer.task.uid, again.task.uid]


def test_only_the_latest_unfinished_folders_of_an_output_stay(
    coordinator: Coordinator, offer: Offer
) -> None:
    places = [coordinator.begin(offer) for _ in range(6)]
    statuses = [send(coordinator, offer, place, Chunk(0, 1000, 1000)) for place in places]
    assert statuses == [404, 404, 204, 204, 204, 204]


def test_a_folder_belongs_to_one_work(coordinator: Coordinator, north: str) -> None:
    one = offered(coordinator, north)
    other = offered(coordinator, north, attempt=2)
    place = coordinator.begin(one)
    assert send(coordinator, other, place, Chunk(0, 1000, 1000)) == 404
    assert send(coordinator, one, "../../../../x", Chunk(0, 1000, 1000)) == 404


def test_an_output_of_withdrawn_work_is_refused(coordinator: Coordinator, offer: Offer) -> None:
    place = coordinator.begin(offer)
    assert send(coordinator, offer, place, Chunk(0, 1000, 1000)) == 204
    coordinator.withdraw(offer)
    assert coordinator.publish(offer, place, receipt_of(offer, len(UPDATE))).status == 410


def test_a_piece_of_work_that_is_withdrawn_meanwhile_is_refused(
    coordinator: Coordinator, offer: Offer
) -> None:
    place, site = coordinator.begin(offer), offer.task.participant

    def body() -> Iterator[bytes]:
        yield UPDATE[:500]
        coordinator.withdraw(offer)
        until(lambda: not coordinator.ask(site, "GET", "offers").json["work"])
        yield UPDATE[500:]

    headers = {"Content-Range": "bytes 0-999/1000", CRC_HEADER: format_crc(zlib.crc32(UPDATE))}
    path = f"offers/{offer.id}/output/update.safetensors?folder={place}"
    assert coordinator.ask(site, "PUT", path, body=body(), headers=headers).status == 410


@pytest.mark.linux
def test_work_waits_while_the_exchange_is_full(coordinator: Coordinator, offer: Offer) -> None:
    site, path = offer.task.participant, f"offers/{offer.id}"
    assert coordinator.ask(site, "PUT", path, body='{"state": "Ready"}').status == 204
    place = coordinator.begin(offer)
    assert coordinator.process is not None
    limits = resource.prlimit(coordinator.process.pid, resource.RLIMIT_FSIZE)
    # The gateway treats the error EFBIG, which a limit for the size of files causes, like a full
    # disk.
    resource.prlimit(coordinator.process.pid, resource.RLIMIT_FSIZE, (900, limits[1]))
    try:
        answer = coordinator.send(offer, place, "update.safetensors", UPDATE, Chunk(0, 1000, 1000))
    finally:
        resource.prlimit(coordinator.process.pid, resource.RLIMIT_FSIZE, limits)
    assert (answer.status, answer.json["reason"]) == (507, "ExchangeFull")
    progress = coordinator.progress(offer)
    assert progress is not None
    assert (progress.state, progress.reason) == ("Pending", "ExchangeFull")
    assert send(coordinator, offer, place, Chunk(0, 1000, 1000)) == 204
    assert coordinator.progress(offer) == Progress(state="Ready")


def test_a_site_makes_the_initial_model(coordinator: Coordinator, north: str) -> None:
    offer = offered(coordinator, north, role=Role.INIT, number=0, attempt=7)
    source = coordinator.root / coordinator.model().path
    manifest = json.loads((source / "manifest.json").read_text()) | {"n": 7}
    place = coordinator.begin(offer)
    for name in ("model.safetensors", "schema.json"):
        data = (source / name).read_bytes()
        piece = Chunk(0, len(data), len(data))
        assert coordinator.send(offer, place, name, data, piece).status == 204
    answer = coordinator.publish(offer, place, json.dumps(manifest))
    assert (answer.status, answer.json["missing"]) == (409, ["config.json"])
    data = (source / "config.json").read_bytes()
    piece = Chunk(0, len(data), len(data))
    assert coordinator.send(offer, place, "config.json", data, piece).status == 204
    trained = json.dumps({**manifest, "accepted": [{"participant": "north"}]})
    assert coordinator.publish(offer, place, trained).status == 400
    assert coordinator.publish(offer, place, json.dumps(manifest)).status == 200
    progress = coordinator.progress(offer)
    assert progress is not None
    assert (progress.result or {})["digest"] == manifest["digest"]
    command = [sys.executable, "-m", "fedtrain.verify", coordinator.root / offer.task.output]
    assert subprocess.run(command, check=False).returncode == os.EX_OK


def test_an_evaluation_arrives_under_the_label_that_the_aggregator_keeps(
    coordinator: Coordinator, north: str
) -> None:
    offer = offered(coordinator, north, role=Role.EVALUATE)
    place = coordinator.begin(offer)
    folders = [path.name for path in (coordinator.root / offer.task.output).parent.iterdir()]
    assert folders == [f"{contract.TEMPORARY_PREFIX}{contract.EVALUATION_LABEL}{place}"]
    assert send(coordinator, offer, place, Chunk(0, 1000, 1000)) == 400
    assert coordinator.publish(offer, place, receipt_of(offer, 0, digest=None)).status == 200
