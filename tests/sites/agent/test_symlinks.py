"""A script cannot make the agent read, write or delete anything outside the script's folders."""

import json
import os
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness.gateway_process import receipt_of
from fedoperator.protocol.offers import Offer
from fedoperator.runtime import status_file
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.outgoing_files import Output
from fedoperator.sites.records import nofollow, storage
from fedtrain.contract import Role
from tests.support.sites.agent_storage import done, training
from tests.support.sites.workload_status import CHILD

pytestmark = pytest.mark.promise

OFFER = training(1)


@pytest.fixture
def folder(tmp_path: Path) -> RunDir:
    """The folder of a site whose script has published an update."""
    made = RunDir(tmp_path / "site")
    for name in ("sent", "exchange", "logs"):
        (made.root / name).mkdir(parents=True)
    done(made, OFFER)
    (storage.output_folder(made, OFFER) / "update.safetensors").write_text("update")
    (storage.output_folder(made, OFFER) / "receipt.json").write_text(receipt_of(OFFER, 6))
    return made


def read(folder: RunDir, offer: Offer = OFFER) -> Output:
    return Output.read(folder.exchange, storage.output_folder(folder, OFFER), offer, None)


def swap(path: Path, outside: Path, make: Callable[[Path, Path], None] = os.symlink) -> None:
    """Move a file or folder out of the site's folder, and put something else in its place."""
    path.rename(outside)
    make(outside, path)


def make_fifo(_: Path, path: Path) -> None:
    os.mkfifo(path)


SWAPS = [
    *(("update.safetensors", make) for make in (os.symlink, os.link, make_fifo)),
    *((parent, os.symlink) for parent in (".", "..", "../..", "../../..", "../../../..")),
]


@pytest.mark.parametrize(
    ("name", "make"), [*SWAPS, *(("receipt.json", m) for m in (os.symlink, os.link, make_fifo))]
)
def test_an_output_with_a_link_or_a_fifo_is_refused(
    folder: RunDir, tmp_path: Path, name: str, make: Callable[[Path, Path], None]
) -> None:
    swap((storage.output_folder(folder, OFFER) / name).resolve(), tmp_path / "outside", make)
    with pytest.raises(nofollow.NotRegular):
        read(folder)


@pytest.mark.parametrize(("name", "make"), SWAPS)
def test_a_file_swapped_after_the_check_is_not_read(
    folder: RunDir, tmp_path: Path, name: str, make: Callable[[Path, Path], None]
) -> None:
    output = read(folder)
    swap((output.folder / name).resolve(), tmp_path / "outside", make)
    with pytest.raises(nofollow.NotRegular), output.open("update.safetensors"):
        pass


def test_a_hard_link_that_exists_only_while_it_is_opened_is_not_read(
    folder: RunDir, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, real_open = storage.output_folder(folder, OFFER) / "update.safetensors", os.open
    swap(path, tmp_path / "outside", os.link)

    def open_and_swap(name: Any, *rest: Any, **options: Any) -> int:
        descriptor = real_open(name, *rest, **options)
        if name == path.name:
            path.unlink()
            path.write_text("update")
        return descriptor

    monkeypatch.setattr(os, "open", open_and_swap)
    with pytest.raises(nofollow.NotRegular):
        read(folder)


def test_a_file_that_grows_after_it_was_counted_is_not_read(folder: RunDir) -> None:
    output = read(folder)
    (output.folder / "update.safetensors").write_text("a longer update")
    with pytest.raises(ValueError, match="changed"), output.open("update.safetensors"):
        pass


def test_only_the_files_of_the_role_leave(folder: RunDir) -> None:
    place = storage.output_folder(folder, OFFER)
    for name in ("patients.txt", "model.safetensors", "schema.json", "config.json"):
        (place / name).write_text("text")
    (place / "manifest.json").write_text(json.dumps({"files": {"config.json": "sha256"}}))
    assert read(folder).size == 6 + len(receipt_of(OFFER, 6))
    for role, names in {
        Role.TRAIN: {"update.safetensors"},
        Role.EVALUATE: set(),
        Role.INIT: {"model.safetensors", "schema.json", "config.json"},
    }.items():
        offer = replace(OFFER, task=replace(OFFER.task, role=role))
        assert read(folder, offer).files.keys() == names


@pytest.mark.parametrize("manifest", ['{"files": {"../../key.txt": ""}}', "[]", '{"files": 1}'])
def test_a_manifest_cannot_name_other_files(folder: RunDir, manifest: str) -> None:
    (storage.output_folder(folder, OFFER) / "manifest.json").write_text(manifest)
    with pytest.raises(ValueError, match="not a manifest"):
        read(folder, replace(OFFER, task=replace(OFFER.task, role=Role.INIT)))


@pytest.mark.parametrize(
    "changes", [{"metrics": {"loss": "no record for Ada"}}, {"before": "Ada"}, {"error": "Ada"}]
)
def test_a_receipt_with_text_for_metrics_or_an_unknown_field_is_refused(
    folder: RunDir, changes: dict[str, object]
) -> None:
    receipt = json.dumps(json.loads(receipt_of(OFFER, 6)) | changes)
    (storage.output_folder(folder, OFFER) / "receipt.json").write_text(receipt)
    with pytest.raises(ValueError, match="not a receipt"):
        read(folder)


@pytest.mark.parametrize("make", [os.symlink, make_fifo])
def test_a_manifest_that_is_a_link_or_a_fifo_is_not_the_model(
    folder: RunDir, tmp_path: Path, make: Callable[[Path, Path], None]
) -> None:
    model = storage.training_folder(folder, OFFER) / "global/0/1"
    swap(model / "manifest.json", tmp_path / "outside", make)
    assert not storage.has_model(folder, OFFER)


@pytest.mark.parametrize(
    "name", [".", "global", "global/0", "global/0/1", "updates", "updates/north", "updates/north/1"]
)
def test_nothing_is_deleted_behind_a_link(folder: RunDir, tmp_path: Path, name: str) -> None:
    done(folder, training(2))
    outside = tmp_path / "outside"
    swap(storage.training_folder(folder, OFFER) / name, outside)
    before = sorted(outside.rglob("*"))
    storage.remove_model(folder, OFFER)
    storage.remove_unneeded(folder, [])
    assert sorted(outside.rglob("*")) == before != []


@pytest.mark.parametrize("up", [".", "..", "../.."])
def test_no_checkpoint_is_deleted_behind_a_link(folder: RunDir, tmp_path: Path, up: str) -> None:
    old = storage.training_folder(folder, OFFER)
    home = folder.scratch("north") / old.name / "north"
    (home / "midround").mkdir(parents=True)
    swap((home / up).resolve(), tmp_path / "outside")
    os.utime(old, (0, time.time() - 2 * storage.UNUSED_RETENTION))
    storage.remove_unneeded(folder, [])
    assert not old.exists()
    assert list((tmp_path / "outside").rglob("midround"))


def test_nothing_is_written_behind_a_link(folder: RunDir, tmp_path: Path) -> None:
    root, outside = storage.training_folder(folder, OFFER), tmp_path / "outside"
    outside.mkdir()
    swap(root / "global", tmp_path / "models", lambda _, path: path.symlink_to(outside))
    (tmp_path / "download").mkdir()
    with pytest.raises(nofollow.NotRegular):
        storage.make_folders(folder, OFFER)
    with pytest.raises(nofollow.NotRegular):
        nofollow.move(tmp_path / "download", folder.exchange, root / "global/0/1")
    assert not list(outside.iterdir())


def test_a_stray_file_among_the_models_does_not_stop_the_agent(folder: RunDir) -> None:
    stray = storage.training_folder(folder, OFFER) / "global" / "notes.txt"
    stray.touch()
    storage.remove_unneeded(folder, [])
    assert [path.name for path in stray.parent.iterdir()] == ["0"]


def test_downloads_that_no_work_needs_are_deleted(folder: RunDir) -> None:
    staged = [storage.staging_folder(folder, training(number)) for number in (1, 2)]
    needed, unneeded = (path.with_name(f".tmp-{path.name}") for path in staged)
    for path in (needed, unneeded):
        path.mkdir(parents=True)
    storage.remove_unneeded(folder, [OFFER])
    assert list(needed.parent.iterdir()) == [needed]


def test_a_fifo_as_termination_message_does_not_block_the_agent(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "message")
    assert status_file.finished_status(CHILD, 1, tmp_path / "message", "log").finished
