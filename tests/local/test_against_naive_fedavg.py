"""A local run agrees with a deliberately naive FedAvg (McMahan and others 2017, Algorithm 1)."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors import numpy as safetensors

pytestmark = pytest.mark.processes

Model = dict[str, np.ndarray]


def fedavg(model: Model, deltas: list[Model], samples: list[int]) -> Model:
    """FedAvg in fp64, without any optimization: w ← w + Σ n_k/n Δ_k."""
    result = {name: value.astype(np.float64) for name, value in model.items()}
    for delta, n in zip(deltas, samples, strict=True):
        for name in result:
            result[name] += n / sum(samples) * delta[name].astype(np.float64)
    return result


def trained(model: Model, part: int) -> tuple[Model, int]:
    """The delta and the number of samples that the script of participant `part` submits, computed
    again in fp64.
    """
    rng = np.random.default_rng(part)
    x = rng.normal(size=(20 + 10 * part, 3))
    y = x @ np.array([1.0, -2.0, 3.0]) + 0.5 + 0.1 * part
    w, b = model["w"].copy(), model["b"].copy()
    for _ in range(5):
        error = x @ w + b - y
        w, b = w - 0.4 * x.T @ error / len(y), b - 0.4 * error.mean()
    return {"w": w - model["w"], "b": b - model["b"]}, len(y)


def distance(one: Model, other: Model) -> float:
    """The largest relative distance between two tensors of the same name, by their norms."""
    assert one.keys() == other.keys()
    return max(
        float(np.linalg.norm(one[name] - other[name]) / np.linalg.norm(other[name])) for name in one
    )


def test_round_by_round_the_accepted_updates_give_the_next_global_model(undisturbed: Any) -> None:
    models = [_model(undisturbed, record) for record in undisturbed.records]
    for number, record in enumerate(undisturbed.records[1:], start=1):
        accepted = [p for p in record["status"]["participants"] if p["state"] == "Accepted"]
        deltas = [
            safetensors.load_file(
                _folder(undisturbed)
                / f"updates/{p['name']}/{number}/{p['attempt']}/update.safetensors"
            )
            for p in accepted
        ]
        expected = fedavg(models[number - 1], deltas, [p["samples"] for p in accepted])
        assert len(deltas) == 3
        assert distance(models[number], expected) < 1e-6


def test_on_a_linear_model_an_independent_naive_run_agrees_in_the_end(undisturbed: Any) -> None:
    twin: Model = {"w": np.zeros(3), "b": np.zeros(1)}
    for _ in range(3):
        updates = [trained(twin, part) for part in range(3)]
        twin = fedavg(twin, [delta for delta, _ in updates], [n for _, n in updates])
    assert distance(safetensors.load_file(undisturbed.model), twin) < 1e-5


def _folder(federation: Any) -> Path:
    return Path(federation.out, "exchange", federation.status["globalModel"]["path"]).parents[3]


def _model(federation: Any, record: dict[str, Any]) -> Model:
    path = record["status"]["globalModel"]["path"]
    loaded: Model = safetensors.load_file(federation.out / "exchange" / path)
    return loaded
