"""With `download`, the next global model is the previous one plus the step that its patch holds."""

import dataclasses
import shutil

import numpy as np
import pytest

from benchmarks.harness.sealed_federation import SealedFederation, updates
from fedtrain import contract
from fedtrain.aggregation.sharding.merge import MergedPublication
from fedtrain.errors import ContractError, DataError, TryAgain
from fedtrain.export import export
from fedtrain.files.publication import Publication
from fedtrain.identity.lineage import trace_lineage
from fedtrain.verify import verify_model
from tests.support.aggregation.naive_patches import apply_patches, predict_round
from tests.support.aggregation.patches import (
    CODECS,
    INT2,
    PatchedTraining,
    hash_files,
    read_model,
    read_state,
    rebuild,
    to_bytes,
)
from tests.support.models.adapters import an_adapter
from tests.support.tiers import crossed, for_release, some
from tests.support.tiles import set_tile_bytes

pytestmark = pytest.mark.thorough

STRATEGIES = [name for name, info in contract.STRATEGIES.items() if not info.control_variates]


def check_rounds(training, tmp_path, rounds=2, **changes):
    """Compare each round with the naive twin, and rebuild its model from its patch."""
    for number in range(1, rounds + 1):
        old, task = training.folder, training.prepare_round(**changes)
        model, state = predict_round(training, task, tmp_path / f"plain-{number}")
        training.aggregate(task, threads=2)
        assert to_bytes(read_model(training.folder)) == to_bytes(model)
        assert to_bytes(read_state(training.folder)) == to_bytes(state)
        patch = training.list_patches()[-1]
        assert to_bytes(apply_patches(old, [training.root / patch.folder])) == to_bytes(model)
        new = rebuild(training.root, old, training.model, [patch], tmp_path / f"site-{number}")
        assert to_bytes(read_model(new)) == to_bytes(model)


def list_folders(training):
    return sorted(path.name for path in (training.root / contract.PATCHES_FOLDER).iterdir())


@pytest.mark.release
@pytest.mark.parametrize("strategy", some(STRATEGIES, of=5))
def test_every_strategy_gives_the_model_of_the_naive_twin(tmp_path, strategy):
    training = PatchedTraining(tmp_path / "x", participants=7, strategy={"name": strategy})
    check_rounds(training, tmp_path, download=INT2)


@pytest.mark.parametrize(("codec", "shards"), crossed(list(CODECS), [1, 3, 12]))
def test_every_codec_gives_the_model_of_the_naive_twin_with_any_shards(tmp_path, codec, shards):
    training = PatchedTraining(tmp_path / "x", algorithm="blake3", strategy={"name": "DiLoCo"})
    check_rounds(training, tmp_path, download=CODECS[codec], shards=shards)


@pytest.mark.parametrize(
    ("upload", "download", "tile"),
    [
        ({"name": "TopK", "fraction": 0.5, "block": 1031}, INT2, None),
        (None, {"name": "Int8", "block": 4096}, 4 * 4096),
        pytest.param(INT2, INT2, 1024, marks=for_release),
    ],
    ids=["pieces end within blocks", "pieces are shorter than blocks", "many tiles"],
)
def test_pieces_and_tiles_do_not_change_the_patch(tmp_path, monkeypatch, upload, download, tile):
    monkeypatch.setattr("fedtrain.aggregation.round.PIECE", 1024)
    if tile is not None:
        set_tile_bytes(monkeypatch, tile)
    check_rounds(PatchedTraining(tmp_path / "x", codec=upload, download=download), tmp_path)


def test_what_a_patch_leaves_out_is_not_lost(tmp_path):
    patched = PatchedTraining(tmp_path / "patched", download=INT2)
    plain = PatchedTraining(tmp_path / "plain", download=None)
    for _ in range(8):
        patched.run_round()
        plain.run_round()
    found, wanted = read_model(patched.folder)["a.weight"], read_model(plain.folder)["a.weight"]
    remainder = read_state(patched.folder)["remainder/a.weight"]
    np.testing.assert_allclose(found + remainder, wanted, rtol=0, atol=2e-6)
    assert 1e-4 < remainder.std() < 0.005, "less than one round's step"
    assert sorted(path.name for path in (plain.root / "global").iterdir()) == list("012345678")
    assert plain.model.digest == plain.digest, "without patches there is no state"


def test_a_patch_holds_whole_buffers_and_no_frozen_tensors(tmp_path):
    training = PatchedTraining(tmp_path)
    training.run_round()
    (patch,) = training.list_patches()
    found = read_model(tmp_path / patch.folder / contract.PATCH_FILE)
    model = read_model(training.folder)
    assert "embedding" not in found
    for name in ("bn.running_var", "bn.num_batches_tracked", "mask"):
        assert found[name].tobytes() == model[name].tobytes()
    assert not list(training.folder.glob("patch*"))


def test_an_update_that_is_rejected_late_leaves_no_trace_in_the_patch(tmp_path):
    clean = PatchedTraining(tmp_path / "clean")
    clean.run_round()
    training = PatchedTraining(tmp_path / "x", participants=3)
    task, update = training.prepare_round(), training.make_update(1, "p2")
    training.publish_update(task, "p2", update | {"scalar": np.array(np.nan, np.float32)})
    training.aggregate(task)
    assert [entry.participant for entry in training.manifest.rejected] == ["p2"]
    assert training.model == clean.model
    assert hash_files(training.root / "global/patches") == hash_files(clean.root / "global/patches")


@pytest.mark.parametrize("aggregation", ["Factors", "FrozenA"])
def test_adapters_are_patched(tmp_path, aggregation):
    adapter = an_adapter(4, seed=0) | {"head": np.zeros(5000, np.float32)}
    kinds = {name: "frozen" for name in adapter if "lora_A" in name and aggregation == "FrozenA"}
    training = PatchedTraining(tmp_path / "x", adapter, kinds)
    check_rounds(training, tmp_path, rounds=1, adapters={"aggregation": aggregation})
    assert "residual" in training.manifest.measured


def test_sealed_updates_are_patched_and_keep_their_lineage(tmp_path, monkeypatch):
    names, shapes = ["a", "b", "c"], {"w": (37, 111), "b": (5,)}
    sealed = SealedFederation(folder=tmp_path, patch=monkeypatch, names=names, shapes=shapes)
    initial, total = sealed.root / sealed.model.path, 0.0
    for number in (1, 2):
        given = updates(names, shapes, seed=number)
        sealed.run_round(given, number=number, download=INT2)
        total += np.mean([given[name]["w"] for name in names], axis=0)
    folder, digest = sealed.root / sealed.model.path, contract.split_digest(sealed.model.digest)[0]
    model = read_model(folder)
    np.testing.assert_allclose(model["w"] + read_state(folder)["remainder/w"], total, atol=1e-7)
    patches = contract.list_patches(sealed.root, sealed.model.path, digest)
    new = rebuild(sealed.root, initial, sealed.model, patches, tmp_path / "site")
    assert to_bytes(read_model(new)) == to_bytes(model)
    assert [step.manifest.round for step in trace_lineage(folder, sealed.roster)] == [2, 1, 0]


def test_a_patched_model_is_verified_with_its_remainder_and_exported_without(tmp_path):
    training = PatchedTraining(tmp_path / "x")
    training.run_round()
    assert verify_model(training.folder) == training.model.digest
    (tmp_path / "out").mkdir()
    export(training.folder, tmp_path / "out")
    assert to_bytes(read_model(tmp_path / "out")) == to_bytes(read_model(training.folder))
    assert not read_state(tmp_path / "out")
    state = training.folder / contract.SERVER_FILE
    state.write_bytes(state.read_bytes()[:-4] + b"\1\0\0\0")
    with pytest.raises(ValueError, match="digest"):
        verify_model(training.folder)
    with pytest.raises(TryAgain) as raised:
        training.run_round()
    assert raised.value.reason == "BaseCorrupt"


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"strategy": {"name": "SCAFFOLD"}}, "BadTask"),
        ({"adapters": {"aggregation": "Product"}}, "BadTask"),
        ({"download": {"name": "TopK"}}, "CodecUnknown"),
        ({"download": {"name": "Int3"}}, "CodecUnknown"),
    ],
)
def test_what_patches_cannot_express_is_refused(tmp_path, changes, reason):
    with pytest.raises(ContractError) as raised:
        PatchedTraining(tmp_path).run_round(**changes)
    assert raised.value.reason == reason


def test_a_step_that_overflows_publishes_neither_patch_nor_model(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "fedtrain.strategies.base.Strategy.step", lambda _, base, *__: base + np.float32(np.inf)
    )
    with pytest.raises(DataError) as raised:
        PatchedTraining(tmp_path, download=INT2).run_round()
    assert raised.value.reason == "ModelNotFinite"
    assert not list(tmp_path.glob("global/patches/*")) + list(tmp_path.glob("global/1/*"))


def test_the_chain_skips_abandoned_rounds_and_superseded_aggregations(tmp_path):
    training = PatchedTraining(tmp_path / "x", download=INT2)
    training.run_round(1)
    first = training.prepare_round(3)
    training.aggregate(first)
    second = dataclasses.replace(first, output="global/3/2", candidates=(("p0", 1),))
    training.aggregate(second)
    training.run_round(4)
    chain = training.list_patches()
    assert [(patch.round, patch.n) for patch in chain] == [(1, 1), (3, 2), (4, 1)]
    assert list_folders(training) == ["1-1", "3-2", "4-1"]
    rebuild(training.root, training.initial, training.model, chain, tmp_path / "site")


def test_a_superseded_aggregation_leaves_later_patches_alone(tmp_path):
    training = PatchedTraining(tmp_path)
    task = training.prepare_round()
    training.aggregate(dataclasses.replace(task, output="global/1/2"))
    training.aggregate(task)
    assert list_folders(training) == ["1-1", "1-2"]


def test_the_patches_that_stay_are_the_latest_that_are_smaller_than_a_model(tmp_path):
    training = PatchedTraining(tmp_path / "x", keep_globals=1)
    for number in range(1, 6):
        training.run_round()
        if number == 2:
            shutil.copytree(training.folder, tmp_path / "old")
    chain = training.list_patches()
    assert list_folders(training) == ["3-1", "4-1", "5-1"]
    assert 3 * chain[0].size < training.manifest.size <= 4 * chain[0].size
    assert not (training.root / "global/2").exists(), "patches outlive their models"
    rebuild(training.root, tmp_path / "old", training.model, chain, tmp_path / "site")


def test_the_chain_ends_at_a_damaged_patch(tmp_path):
    training = PatchedTraining(tmp_path)
    for _ in range(3):
        training.run_round()
    (tmp_path / "global/patches/2-1" / contract.PATCH_FILE).write_bytes(b"")
    assert [patch.round for patch in training.list_patches()] == [3]
    assert contract.list_patches(tmp_path, training.model.path, "sha256:another") == []


@pytest.mark.parametrize(("shards", "update"), crossed([1, 2], ["changed", "same"]))
def test_a_run_after_a_crash_between_patch_and_model(tmp_path, monkeypatch, shards, update):
    whole, training = (PatchedTraining(tmp_path / name, shards=shards) for name in "ab")
    task, commit = training.prepare_round(), Publication.commit
    whole.prepare_round()

    def crash_at_the_model(self, text, files=None):
        if isinstance(self, MergedPublication) or contract.SCHEMA_FILE in (files or {}):
            raise InterruptedError
        return commit(self, text, files)

    with monkeypatch.context() as patch:
        for kind in (Publication, MergedPublication):
            patch.setattr(kind, "commit", crash_at_the_model)
        with pytest.raises(InterruptedError):
            training.aggregate(task)
    assert list_folders(training) == ["1-1"], "the patch comes first"
    if update == "changed":
        # Shards insist on their earlier reports, so start as if those had been lost.
        shutil.rmtree(training.root / "global/1")
    for one in (whole, training):
        if update == "changed":
            one.publish_update(task, "p0", one.make_update(9, "p0"))
        one.aggregate(task)
    assert hash_files(training.root / "global") == hash_files(whole.root / "global")
