"""Runs one aggregation: checks the updates, sums the valid ones, publishes the next global model.

The fold, which sums the updates, begins with every update whose receipt and header are valid. While
the fold sums the updates, it also hashes them and checks their values. If an update proves to be
invalid, the aggregator refuses the update, and sums the other updates again. A refused update
therefore changes no byte of the published model.

An aggregation that is killed and run again publishes the same bytes. If the next global model is
already published, a second run of its aggregation only reports the results in the model's manifest.
"""

import os
from contextlib import ExitStack
from pathlib import Path

from fedtrain import strategies
from fedtrain.aggregation.manifest_builder import build_manifest
from fedtrain.aggregation.pass_report import Claim, PassReport, Rejection, merge_reports
from fedtrain.aggregation.reduce.update_reader import Update, open_updates
from fedtrain.aggregation.round import AggregationRound
from fedtrain.aggregation.sharding.peers import AlreadyPublished, Peers, SingleShard
from fedtrain.aggregation.storage import prune
from fedtrain.aggregation.storage.reader import open_global_model
from fedtrain.aggregation.storage.strategy_state import StrategyState
from fedtrain.aggregation.validate.acceptance import Candidates, compute_weights
from fedtrain.aggregation.validate.headers import Requirements, inspect_all
from fedtrain.aggregation.validate.verdicts import Verdicts
from fedtrain.aggregation.work_units import plan_encoding
from fedtrain.common.job_log import Stopwatch, log, peak_memory
from fedtrain.contract import (
    MANIFEST_FILE,
    SCHEMA_FILE,
    AggregateTask,
    Message,
    split_digest,
    strategy_info,
)
from fedtrain.errors import ContractError
from fedtrain.files import codecs, lora_pairs
from fedtrain.files.manifest import Manifest
from fedtrain.files.publication import read_receipt
from fedtrain.strategies import Strategy


def aggregate(task: AggregateTask, root: Path, threads: int, peers: Peers | None = None) -> Message:
    """Aggregate the updates of `task`, publish the next global model, and report the result.

    If several processes (shards) share the aggregation, only the first shard reports the result;
    the others return an empty message. Raises VerdictsError if too few updates are valid, OSError
    if the exchange volume fails, and another FedtrainError for other faults.
    """
    stopwatch = Stopwatch()
    peers = peers or SingleShard(task, root)
    folder = root / task.output
    text = read_receipt(folder, MANIFEST_FILE)
    if text is not None:
        log(f"{task.output} is already published; nothing to do")
    else:
        if peers.index == 0:
            prune.remove_leftovers(folder)
        try:
            text = _publish(task, root, threads, peers)
        except AlreadyPublished:
            text = read_receipt(folder, MANIFEST_FILE)
    if peers.index > 0 or text is None:
        return Message()
    manifest = Manifest.from_json(text)
    prune.remove_old_rounds(task, root)
    measured = {
        "digest": manifest.digest,
        "bytes": manifest.counters.get("bytes", 0),
        "seconds": round(stopwatch.seconds, 3),
        "peakMemory": peak_memory(),
        **manifest.measured,
        **_volume_usage(root),
    }
    if task.sealing is not None:  # the operator estimates the rounding error from the model's size
        measured["elements"] = manifest.counters["elements"]
    verdicts = Verdicts(
        candidates=task.candidates, accepted=manifest.accepted, rejected=manifest.rejected
    )
    message = f"{len(manifest.accepted)} of {len(task.candidates)} updates became {task.output}"
    return Message(message=message, result=verdicts.to_result(measured, task.missing))


def _volume_usage(root: Path) -> dict[str, int]:
    """Free and total bytes of the exchange's volume after this aggregation."""
    volume = os.statvfs(root)
    free, size = volume.f_bavail * volume.f_frsize, volume.f_blocks * volume.f_frsize
    return {"exchangeFree": free, "exchangeSize": size}


def _publish(task: AggregateTask, root: Path, threads: int, peers: Peers) -> str | None:
    """Publish the next global model; return its manifest, or None in all but the first shard."""
    if task.sealing is not None:
        from fedtrain.aggregation import unmasking

        return unmasking.publish(task, root, threads)
    strategy, codec = load_strategy(task), _load_codec(task)
    _check_adapters(task)
    with ExitStack() as opened:
        base = open_global_model(task, root, opened)
        model_digest, state_digest = split_digest(task.model.digest)
        folder = root / task.model.path
        state = opened.enter_context(StrategyState(folder, strategy.slots, state_digest))
        state.check(base.schema.tensors)
        tensors = plan_encoding(base.schema, codec)
        required = Requirements(
            root=root,
            training=task.uid,
            round=task.round,
            base=task.model.digest,
            tensors=tensors,
            codecs=(task.codec,) if codec is None else (task.codec, codec.document),
            ranks=(task.adapters or {}).get("ranks") or {},
            counts_steps=strategy.counts_steps,
            has_budget=task.budget is not None,
            roster=task.roster,
        )
        candidates, updates = validate_updates(task, required, threads, peers, opened)
        aggregation = AggregationRound(
            task=task,
            strategy=strategy,
            codec=codec,
            schema=base.schema,
            tensors=tensors,
            base=base.file,
            base_digest=model_digest,
            state=state,
            updates=updates,
            threads=threads,
            peers=peers,
        )
        aggregation.check_quorum(compute_weights(task, candidates)[0])
        with peers.publication() as new:
            result = aggregation.run(candidates, new.path)
            if peers.index > 0:
                return None
            manifest = build_manifest(task, base, result)
            files = {SCHEMA_FILE: base.schema_text, **result.indexes, **base.files}
            return new.commit(manifest.to_json(), files)


def validate_updates(
    task: AggregateTask, required: Requirements, threads: int, peers: Peers, opened: ExitStack
) -> tuple[Candidates, dict[int, Update]]:
    """Check the updates' receipts and headers, and share the results with the other shards.

    Returns which updates are accepted or refused, and the open files of the valid updates.
    """
    attempts = tuple(sorted(task.candidates))
    inspected = dict(enumerate(inspect_all(required, attempts, threads)))
    rejections = [
        Rejection(candidate=number, reason=one.reason, sentence=one.message)
        for number, one in inspected.items()
        if one.reason is not None
    ]
    passed = {number: one for number, one in inspected.items() if one.reason is None}
    updates, gone = open_updates(opened, required, passed)
    claims = tuple(
        Claim(
            candidate=number,
            samples=one.samples,
            digest=one.digest,
            size=one.size,
            length=one.length,
            epsilon=one.epsilon,
            signed=one.signed,
            boxes=one.encrypted_seeds,
        )
        for number, one in passed.items()
        if number in updates
    )
    report = merge_reports(
        peers.all_gather(0, PassReport(refusals=(*rejections, *gone), claims=claims))
    )
    candidates = Candidates(
        attempts=attempts,
        claims={claim.candidate: claim for claim in report.claims},
        rejections={rejection.candidate: rejection for rejection in report.refusals},
    )
    for (participant, attempt), rejection in (
        (attempts[rejection.candidate], rejection) for rejection in report.refusals
    ):
        log(f"refused {participant}, attempt {attempt}: {rejection.reason}: {rejection.sentence}")
    return candidates, updates


def load_strategy(task: AggregateTask) -> Strategy:
    try:
        return strategies.create_strategy(task.strategy)
    except ValueError as error:
        raise ContractError("StrategyUnknown", str(error)) from error


def _load_codec(task: AggregateTask) -> codecs.Codec | None:
    try:
        return codecs.create_codec(task.codec)
    except ValueError as error:
        raise ContractError("CodecUnknown", str(error)) from error


def _check_adapters(task: AggregateTask) -> None:
    """Repeat the API's checks of `spec.adapters`; raise ContractError (BadTask) if one fails."""
    aggregation = (task.adapters or {}).get("aggregation", "Factors")
    if aggregation not in lora_pairs.AGGREGATIONS:
        raise ContractError("BadTask", f"adapters.aggregation: {aggregation!r} is unknown")
    if aggregation != "Product":
        return
    codec = None if task.codec is None else task.codec["name"]
    for wrong, what in (
        (not strategy_info(task.strategy["name"]).averages, task.strategy.get("name")),
        (task.norm_bound is not None, "normBound"),
        (codec not in (None, "BFloat16"), codec),
        (task.precision == "Exact", "Exact"),
    ):
        if wrong:
            message = f"the adapter aggregation Product does not work with {what}; use Factors"
            raise ContractError("BadTask", message)
