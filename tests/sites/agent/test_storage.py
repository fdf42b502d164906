"""The agent keeps the files that the site's work needs, and deletes all others."""

import os
import time
from pathlib import Path

import pytest

from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import storage
from fedtrain import contract
from tests.support.sites.agent_storage import DIGEST, UID, done, training


@pytest.fixture
def folder(tmp_path: Path) -> RunDir:
    for name in ("sent", "exchange", "logs"):
        (tmp_path / name).mkdir()
    return RunDir(tmp_path)


def left(folder: RunDir) -> set[str]:
    """The global models and outputs that are left in the site's folder, such as `model 2/1`."""
    root = folder.exchange / contract.training_folder("digits", UID)
    kinds = {"model": "global/*/*", "output": "updates/north/*/*"}
    return {
        f"{kind} {'/'.join(path.parts[-2:])}" for kind, p in kinds.items() for path in root.glob(p)
    }


def test_only_the_files_of_present_work_and_the_latest_model_stay(folder: RunDir) -> None:
    offers = [training(number) for number in (1, 2, 3, 4)]
    for offer in offers:
        done(folder, offer)
    storage.remove_unneeded(folder, offers[1:2])
    assert left(folder) == {"model 1/1", "output 2/1", "model 3/1"}
    assert [path.name for path in (folder.root / "sent").iterdir()] == [offers[1].id]


def test_a_training_without_work_goes_after_a_day(folder: RunDir) -> None:
    old, new = training(1), training(1, uid="2a2b3c4d-0000")
    for offer in (old, new):
        done(folder, offer)
        yesterday = time.time() - 25 * 3600
        os.utime(storage.training_folder(folder, offer), (yesterday, yesterday))
    storage.remove_unneeded(folder, [new])
    assert list(folder.exchange.iterdir()) == [storage.training_folder(folder, new)]


def test_participants_keep_what_they_saved_when_the_files_of_their_training_go(
    folder: RunDir,
) -> None:
    old, new = training(1), training(1, uid="2a2b3c4d-0000")
    kept, deleted = ("personal", "scratch", "state"), ("midround", "tokens")
    for offer in (old, new):
        done(folder, offer)
        (folder.logs / f"{offer.id}.log").touch()
        home = folder.scratch("north") / storage.training_folder(folder, offer).name / "north"
        for name in (*kept, *deleted):
            (home / name / "1-1").mkdir(parents=True)
        yesterday = time.time() - 25 * 3600
        os.utime(storage.training_folder(folder, offer), (yesterday, yesterday))
    storage.remove_unneeded(folder, [new])
    assert [log.name for log in folder.logs.iterdir()] == [f"{new.id}.log"]
    root = folder.scratch("north")
    left = {path.relative_to(root).parts[::2] for path in root.glob("*/*/*")}
    assert left == {
        *(("digits-1a2b3c4d", name) for name in kept),
        *(("digits-2a2b3c4d", name) for name in (*kept, *deleted)),
    }


def test_a_model_with_another_digest_is_not_the_model_of_the_work(folder: RunDir) -> None:
    done(folder, training(1))
    assert storage.has_model(folder, training(1))
    assert storage.has_model(folder, training(1, digest=f"{DIGEST}+sha256:{'1' * 64}"))
    assert not storage.has_model(folder, training(1, digest=f"sha256:{'2' * 64}"))
    assert not storage.has_model(folder, training(2))


def test_the_latest_model_stays_beside_a_later_set_of_updates(folder: RunDir) -> None:
    done(folder, training(2))
    (storage.training_folder(folder, training(2)) / contract.gathered_folder(2, 1)).mkdir(
        parents=True
    )
    storage.remove_unneeded(folder, [])
    assert left(folder) == {"model 1/1"}


def test_patches_stay_only_while_a_task_needs_their_model(folder: RunDir) -> None:
    needed, unneeded = (storage.patching_folder(folder, training(number)) for number in (2, 3))
    for path in (needed, unneeded):
        path.mkdir(parents=True)
    storage.remove_unneeded(folder, [training(2)])
    assert list(needed.parent.iterdir()) == [needed]


def test_an_output_is_found_although_its_absence_is_cached(folder: RunDir, monkeypatch) -> None:
    """An NFS client answers lookups from its cache until the folder is opened again."""
    offer = training(1)
    assert not storage.has_output(folder, offer)
    done(folder, offer)

    def look_up(path, **_):
        raise FileNotFoundError(path)

    with monkeypatch.context() as cached:
        cached.setattr(os, "lstat", look_up)
        cached.setattr(os, "stat", look_up)
        is_found = storage.has_output(folder, offer)
    assert is_found
