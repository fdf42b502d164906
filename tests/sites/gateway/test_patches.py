"""The gateway announces the patches that lead to a task's model, and sends no others."""

import json
import shutil
import uuid
from dataclasses import replace

import pytest

from benchmarks.harness.coordinator import Coordinator
from fedoperator.sites.gateway import patches
from fedtrain import contract
from fedtrain.contract import Role
from tests.support.sites.agent_storage import training
from tests.support.sites.patched_models import PatchedModels

pytestmark = pytest.mark.processes


@pytest.fixture
def models(coordinator: Coordinator, monkeypatch: pytest.MonkeyPatch) -> PatchedModels:
    monkeypatch.setattr(coordinator, "uid", str(uuid.uuid4()))
    return PatchedModels(coordinator)


def test_a_site_gets_the_patches_up_to_its_own_model(
    coordinator: Coordinator, models: PatchedModels, north: str, south: str
) -> None:
    models[3]
    task = models.offer(north, 2)
    first, second = (models.patch_file(number).stat().st_size for number in (1, 2))
    assert task.patches == {"global/1/1": second, "global/0/1": first + second}

    def get(path: str, site: str = north, **options):
        return coordinator.ask(site, "GET", "offers", task.offer.id, path, **options)

    assert [one["round"] for one in get("patches?from=global/0/1").json["patches"]] == [1, 2]
    assert [one["round"] for one in get("patches?from=global/1/1").json["patches"]] == [2]
    part = get("patches/2/patch.safetensors", headers={"Range": "bytes=100-"})
    assert (part.status, part.data) == (206, models.patch_file(2).read_bytes()[100:])
    for path in (
        "patches",
        "patches?from=global/2/1",
        "patches/3/patch.safetensors",
        "patches/2/model.safetensors",
        "patches/2/..%2F..%2F2%2F1%2Fserver.safetensors",
    ):
        assert (get(path).status, get(path).json["reason"]) == (404, "PatchUnknown"), path
    for path in ("patches?from=global/1/1", "patches/2/patch.safetensors"):
        assert get(path, south).status == 410


def test_a_training_without_patches_is_listed_as_before(
    coordinator: Coordinator, models: PatchedModels, north: str
) -> None:
    task = models.offer(north, 0)
    entry = coordinator.ask(north, "GET", "offers").json["work"][task.offer.id]
    assert sorted(entry) == ["files", "offer", "state"]


def test_the_announcement_is_short_and_read_once(
    coordinator: Coordinator, models: PatchedModels
) -> None:
    model, exchange = models[1], coordinator.out / "exchange"
    folder = models.patch_file(1).parent
    patch = contract.Patch.from_json((folder / contract.PATCH_DESCRIPTOR).read_text())
    for number in range(2, 201):
        later = replace(patch, round=number, base_round=number - 1, base=patch.digest)
        shutil.copytree(folder, coordinator.root / later.folder)
        (coordinator.root / later.folder / contract.PATCH_DESCRIPTOR).write_text(later.to_json())
    task = training(201, coordinator.uid, model.digest).task
    announced = patches.describe_patches(task, exchange)
    assert len(announced) == patches.MAX_PATCHES
    assert announced["global/199/1"] == patch.size
    assert len(json.dumps(announced)) < 2000
    shutil.rmtree(folder.parent)
    assert patches.describe_patches(replace(task, participant="south"), exchange) == announced
    assert patches.describe_patches(replace(task, role=Role.OPEN), exchange) == {}
