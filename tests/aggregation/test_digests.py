"""The current global model, its updates and the next global model are hashed by one algorithm."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from fedtrain.errors import TryAgain
from fedtrain.export import export
from fedtrain.verify import verify_model

Make = Callable[..., Any]
VERSIONS = {"sha256": 1, "blake3": 2}


@pytest.mark.parametrize("algorithm", VERSIONS)
def test_the_next_model_keeps_the_algorithm_and_can_be_verified_and_exported(
    a_federation: Make, a_delta: Make, tensors: Any, tmp_path: Path, algorithm: str
) -> None:
    federation = a_federation(algorithm=algorithm)
    for seed, name in enumerate("abc"):
        federation.with_update(name, a_delta(seed))
    digest = federation.aggregate(strategy={"name": "FedAdam"}).result["digest"]
    assert [part.partition(":")[0] for part in digest.split("+")] == [algorithm] * 2
    folder = federation.root / "global/1/1"
    assert verify_model(folder, digest) == digest
    assert federation.manifest().version == VERSIONS[algorithm]
    with pytest.raises(ValueError, match="but the expected digest is"):
        verify_model(folder, f"{'sha256' if algorithm == 'blake3' else 'blake3'}:{64 * '0'}")
    with pytest.raises(ValueError, match="but the expected digest is"):
        verify_model(folder, "")  # a shell's variable that was not set
    exported = tensors.read(export(folder, tmp_path / "out"))
    assert all(np.array_equal(exported[name], a) for name, a in federation.result().items())

    path = folder / "server.safetensors"
    path.write_bytes(path.read_bytes()[:-1] + b"\1")
    with pytest.raises(ValueError, match=f"the digest is {algorithm}:"):
        verify_model(folder)


def test_the_same_model_has_the_expected_digest_by_either_algorithm(
    a_federation: Make, a_delta: Make
) -> None:
    digests, folders = [], []
    for algorithm in VERSIONS:
        federation = a_federation(algorithm=algorithm).with_update("a", a_delta(1))
        digests.append(federation.aggregate().result["digest"])
        folders.append(federation.root / "global/1/1")
    assert verify_model(folders[0], digests[1]) == digests[0]
    assert verify_model(folders[1], digests[0]) == digests[1]


def test_a_damaged_model_is_not_exported(a_federation: Make, a_delta: Make, tmp_path: Path) -> None:
    federation = a_federation().with_update("a", a_delta(1))
    federation.aggregate()
    path = federation.root / "global/1/1/model.safetensors"
    path.write_bytes(path.read_bytes()[:-1] + b"\1")
    with pytest.raises(ValueError, match="but the manifest says"):
        export(path.parent, tmp_path / "out")
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(("algorithm", "other"), [("sha256", "blake3"), ("blake3", "sha256")])
def test_an_update_with_a_digest_of_another_algorithm_is_refused(
    a_federation: Make, a_delta: Make, algorithm: str, other: str
) -> None:
    federation = a_federation(algorithm=algorithm).with_update("a", a_delta(1))
    federation.with_update("b", a_delta(2), digest=f"{other}:{64 * '0'}")
    message = federation.aggregate()
    assert federation.verdict_on("a", message) == "accepted"
    assert federation.verdict_on("b", message) == "ReceiptInvalid"


def test_a_model_with_another_digest_than_the_task_is_not_used(
    a_federation: Make, a_delta: Make
) -> None:
    federation = a_federation(algorithm="blake3")
    federation.digest = f"blake3:{64 * '0'}"
    with pytest.raises(TryAgain, match=r"has the digest blake3:.*, not blake3:000"):
        federation.with_update("a", a_delta(1)).aggregate()
