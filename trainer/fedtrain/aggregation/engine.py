"""Runs one aggregation: validates the updates, combines them and publishes the next global model.

Updates are hashed and checked while they are summed. If one proves invalid, the others are summed
again without it, so a rejected update never changes a byte of the published model. An aggregation
that is killed and restarted publishes the same bytes, or only reports what is already published.

`publish_next_model` lists the steps, which `AggregationRound` in `round` carries out. A large model
can be divided among several pods, called shards or `peers`, but by default there is only one.
"""

import os
from contextlib import ExitStack
from pathlib import Path

from fedtrain.aggregation import readings, unmasking
from fedtrain.aggregation.round import AggregationRound
from fedtrain.aggregation.sharding.peers import AlreadyPublished, Peers, SingleShard
from fedtrain.aggregation.storage import prune
from fedtrain.aggregation.validate import verdicts
from fedtrain.aggregation.validate.acceptance import check_quorum
from fedtrain.common.job_log import Stopwatch, log, peak_memory
from fedtrain.contract import (
    BUDGET_KEYS,
    MANIFEST_FILE,
    REHEARSAL_KEY,
    SCHEMA_FILE,
    SHARED_NOISE_KEY,
    AggregateTask,
    Message,
)
from fedtrain.files.manifest import Manifest
from fedtrain.files.publication import read_receipt
from fedtrain.files.tensorfile import read_text


def aggregate(task: AggregateTask, root: Path, threads: int, peers: Peers | None = None) -> Message:
    """Aggregate the updates of `task` and return the termination message.

    Only the first shard reports the result; the others return an empty message.

    Raises:
        VerdictsError: Too few updates are valid.
        FedtrainError: The task or the current global model is unusable.
        OSError: The exchange volume failed.
    """
    stopwatch = Stopwatch()
    if peers is None:
        peers = SingleShard(task, root)
    published = _find_published(task, root)  # by an earlier attempt
    if published is None:
        published = _try_publish(task, root, threads, peers)
    if published is None or peers.index > 0:
        return Message()
    manifest = Manifest.from_json(published)
    prune.remove_old_rounds(task, root)
    prune.remove_old_patches(task, root, manifest)
    return _build_message(task, root, manifest, stopwatch)


def publish_next_model(task: AggregateTask, root: Path, threads: int, peers: Peers) -> str | None:
    """Compute and publish the next global model. The first shard returns its manifest."""
    with ExitStack() as opened:
        aggregation = AggregationRound(task, root, threads, peers, opened)
        candidates = aggregation.validate_updates()
        check_quorum(task, aggregation.strategy, candidates)
        with peers.publication() as output:
            result = aggregation.combine_updates(candidates, output.path)
            return aggregation.publish(result, output) if peers.index == 0 else None


def _find_published(task: AggregateTask, root: Path) -> str | None:
    manifest = read_receipt(root / task.output, MANIFEST_FILE)
    if manifest is not None:
        log(f"{task.output} is already published; nothing to do")
    return manifest


def _try_publish(task: AggregateTask, root: Path, threads: int, peers: Peers) -> str | None:
    if peers.index == 0:
        prune.remove_leftovers(root / task.output)
    if task.sealing is not None:
        return unmasking.publish_next_model(task, root, threads)
    try:
        return publish_next_model(task, root, threads, peers)
    except AlreadyPublished:
        return read_receipt(root / task.output, MANIFEST_FILE)


def _build_message(
    task: AggregateTask, root: Path, manifest: Manifest, stopwatch: Stopwatch
) -> Message:
    volume = os.statvfs(root)
    settings = {*BUDGET_KEYS.values(), SHARED_NOISE_KEY, REHEARSAL_KEY}
    measured = {
        "seconds": round(stopwatch.seconds, 3),
        "peakMemory": peak_memory(),
        **{k: v for k, v in manifest.measured.items() if k not in settings},
        "exchangeFree": volume.f_bavail * volume.f_frsize,
        "exchangeSize": volume.f_blocks * volume.f_frsize,
    }
    if task.sealing is not None:  # the operator estimates the rounding error from the model's size
        measured["elements"] = manifest.counters["elements"]
    if manifest.accepted:
        schema_text = read_text(root / task.output / SCHEMA_FILE)
        measured |= readings.report_readings(task, manifest, schema_text)
    count = f"{len(manifest.accepted)} of {len(task.candidates)}"
    message = f"published {task.output} from {count} updates"
    return Message(message=message, result=verdicts.summarize(task, manifest, measured))
