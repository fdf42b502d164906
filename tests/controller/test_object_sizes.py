"""Measures the bytes of a training and of a FederatedRound with a thousand participants, on a real
API server.
"""

import asyncio
import json

import pytest

from fedoperator.api import API_VERSION
from fedoperator.api.training import KIND, Training
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedtrain.contract import Role
from tests.support.controller.harness import NAME, ControllerHarness
from tests.support.rounds.simulator import SimulatedCluster, a_spec

pytestmark = [pytest.mark.apiserver, pytest.mark.release]

KIB = 2**10
METRICS = dict.fromkeys(("accuracy", "f1", "loss", "precision", "recall"), 0.123456789012)


async def a_thousand(harness: ControllerHarness, **changes: object) -> SimulatedCluster:
    """A training in round 1 on the API server; the pods of its thousand participants are ready."""
    spec = a_spec(rounds=1, **changes)
    spec["participants"] = [{"name": f"hospital-{number:04}"} for number in range(1000)]
    applied = await harness.apply(
        {
            "apiVersion": API_VERSION,
            "kind": "FederatedTraining",
            "metadata": {"name": NAME},
            "spec": spec,
        }
    )
    await _serves_records(harness)
    cluster = SimulatedCluster(training=Training.from_object(applied)).in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    return cluster.settle()


async def stored(harness: ControllerHarness, cluster: SimulatedCluster) -> tuple[int, int]:
    """The sizes of the training's status and of the FederatedRound in the API server's responses,
    in bytes, with managedFields.
    """
    client = AsyncKubeClient(harness.api)
    read = await harness.training()
    await client.put_status(KIND, read, cluster.training.status.to_dict())
    record = cluster.round(1).model_copy(update={"resource_version": ""})
    existing = [r["metadata"]["name"] for r in await harness.rounds()]
    if record.name in existing:
        await harness.delete("federatedrounds", record.name)
    await client.create_round(Training.from_object(await harness.training()), record)
    kept = [r for r in await harness.rounds() if r["metadata"]["name"] == record.name]
    assert "managedFields" in kept[0]["metadata"]
    assert len(kept[0]["status"]["participants"]) == 1000
    return _bytes(await harness.status()), _bytes(kept[0])


async def _serves_records(harness: ControllerHarness) -> None:
    """Wait until the API server serves FederatedRounds, a moment after the CRD is established."""
    async with asyncio.timeout(30):
        while True:
            try:
                await harness.rounds()
                return
            except errors.Unavailable:
                await asyncio.sleep(0.1)


def _bytes(document: object) -> int:
    """The size of a document as compact JSON, as the API server stores documents."""
    return len(json.dumps(document, separators=(",", ":")).encode())


async def test_a_round_of_a_thousand_fits_into_256_kib_at_every_step(harness):
    cluster = await a_thousand(harness)
    running = await stored(harness, cluster)
    for number, identity in enumerate(cluster.active_tasks(Role.TRAIN)):
        cluster.succeed(identity, metrics=METRICS, samples=12345 + number, seconds=123.456)
    cluster.settle()
    aggregating = await stored(harness, cluster)
    assert cluster.round(1).status.phase == "Aggregating"
    cluster.succeed_all(Role.AGGREGATE)
    published = await stored(harness, cluster)
    assert cluster.round(1).status.phase == "Published"
    assert max(s for s, _ in (running, aggregating, published)) <= 8 * KIB
    assert max(r for _, r in (running, aggregating, published)) <= 256 * KIB
    assert all(p.metrics and p.digest and p.weight for p in cluster.round(1).status.participants)


async def test_where_all_thousand_evaluate_the_record_fits_into_384_kib(harness):
    cluster = await a_thousand(harness, evaluation={"by": "Participants"})
    for number, identity in enumerate(cluster.active_tasks(Role.TRAIN)):
        cluster.succeed(identity, metrics=METRICS, samples=12345 + number, seconds=123.456)
    cluster.settle().succeed_all(Role.AGGREGATE)
    for identity in cluster.active_tasks(Role.EVALUATE):
        cluster.succeed(identity, metrics=METRICS, samples=100)
    cluster.settle()
    status, record = await stored(harness, cluster)
    assert all(e.metrics for e in cluster.round(1).status.evaluation)
    # Without `stop` and `keep`, only the best round's scores grow with the evaluators.
    scores = cluster.training.status.leader.values
    assert len(scores) == 1000
    assert _bytes(scores) <= 32 * KIB
    assert status - _bytes(scores) <= 8 * KIB
    assert record <= 384 * KIB
