"""Runs a training with FedAdam, which keeps tensors between rounds, with shards and compression."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors import numpy as safetensors

from fedoperator.notebook import LocalRun
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

TWO = {"a": ["--part", "0"], "b": ["--part", "1"]}
SPEC = {
    "rounds": 2,
    "strategy": {"name": "FedAdam", "learningRate": 0.1},
    "compression": {"codec": "Int8", "block": 64},
    "keep": {"last": 10, "updates": 10},
}


@pytest.fixture(scope="module")
def sharded(tmp_path_factory: pytest.TempPathFactory, a_federation: Any) -> Iterator[Any]:
    """A finished run with FedAdam and int8 updates, which two processes aggregate."""
    made = a_federation(tmp_path_factory.mktemp("sharded"))
    made.of(TWO, aggregation={"shards": 2}, **SPEC)
    result = made.run("--jobs", "2", "--give-up-after", "20s")
    assert result.returncode == 0, result.stderr
    yield made
    made.close()


def folders(federation: Any) -> list[Path]:
    """The folder of each round's global model, from round 0 on."""
    paths = [record["status"]["globalModel"]["path"] for record in federation.records]
    return [(federation.out / "exchange" / path).parent for path in paths]


def test_the_model_is_an_index_with_a_file_of_each_shard(sharded: Any) -> None:
    assert sharded.model.name == "model.safetensors.index.json"
    places = json.loads(sharded.model.read_text())["weight_map"]
    assert set(places) == {"w", "b"}
    assert set(places.values()) == {
        "model-00001-of-00002.safetensors",
        "model-00002-of-00002.safetensors",
    }
    for name, file in places.items():
        assert name in safetensors.load_file(sharded.model.parent / file)


def test_every_round_was_accepted_by_all_shards_alike(sharded: Any) -> None:
    for record in sharded.records[1:]:
        assert [p["state"] for p in record["status"]["participants"]] == ["Accepted"] * 2
        assert record["status"]["aggregation"]["attempt"] == 1


@pytest.mark.release
def test_one_process_makes_the_same_model_and_the_same_state(sharded: Any, federation: Any) -> None:
    result = federation.of(TWO, **SPEC).run("--give-up-after", "20s")
    assert result.returncode == 0, result.stderr
    assert federation.model.name == "model.safetensors"
    assert federation.digest == sharded.digest
    assert federation.digest.count("blake3:") == 2
    whole = safetensors.load_file(federation.model)
    places = json.loads(sharded.model.read_text())["weight_map"]
    for name, file in places.items():
        assert np.array_equal(whole[name], safetensors.load_file(sharded.model.parent / file)[name])


def test_a_notebook_reads_a_model_in_several_files_as_one_model(sharded: Any) -> None:
    run = LocalRun(sharded.out)
    assert run.status.global_model is not None
    assert run.status.global_model.path.endswith("model.safetensors.index.json")
    model = run.model()
    places = json.loads(sharded.model.read_text())["weight_map"]
    assert model.keys() == places.keys()
    for name, file in places.items():
        part = safetensors.load_file(sharded.model.parent / file)
        assert np.array_equal(model[name], part[name])


def test_the_server_state_is_stored_beside_each_model_but_the_first(sharded: Any) -> None:
    first, *others = folders(sharded)
    assert list(first.glob("server*")) == []
    for folder in others:
        files = sorted(folder.glob("server*.safetensors"))
        names = {name for file in files for name in safetensors.load_file(file)}
        assert {name.split("/", 1)[1] for name in names} == {"w", "b"}


def test_the_receipts_say_how_the_updates_are_encoded(sharded: Any) -> None:
    receipts = list((sharded.out / "exchange").glob("*/updates/*/[1-2]/1/receipt.json"))
    assert len(receipts) == 4
    for receipt in receipts:
        assert json.loads(receipt.read_text())["codec"] == {"name": "Int8", "block": 64}


def test_every_participant_has_a_scratch_of_its_own(sharded: Any) -> None:
    assert {path.name for path in (sharded.out / "scratch").iterdir()} == {"a", "b"}


@pytest.mark.release
@pytest.mark.parametrize("shards", [pytest.param(1, marks=for_release), 2])
def test_too_few_sound_updates_are_named_whichever_shard_ends_first(
    federation: Any, shards: int
) -> None:
    federation.of(
        TWO, rounds=1, quorum={"minimum": 2, "onMiss": "Fail"}, aggregation={"shards": shards}
    )
    spoilt = 'python train.py --part 1; truncate -s -1 "$FEDTRAIN_ROOT"/updates/b/1/*/update.*'
    b = {"name": "b", "trainer": {"command": ["sh", "-c", spoilt], "args": []}}
    federation.change(participants=[{"name": "a"}, b])
    result = federation.run("--give-up-after", "5s")
    assert result.returncode == 1, result.stderr
    states = {p["name"]: p for p in federation.records[1]["status"]["participants"]}
    assert {name: p["state"] for name, p in states.items()} == {"a": "Reported", "b": "Rejected"}
    assert states["b"]["reason"] == "SizeMismatch"
