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
from fedtrain.aggregation import prune
from fedtrain.aggregation.acceptance import CandidateStates, weighed
from fedtrain.aggregation.current import open_base
from fedtrain.aggregation.inspection import Intake, inspect_all
from fedtrain.aggregation.log import Stopwatch, peak_memory, say
from fedtrain.aggregation.manifests import manifest_of
from fedtrain.aggregation.peers import Over, Peers, SingleShard
from fedtrain.aggregation.report import Claim, PassReport, Refusal, merged
from fedtrain.aggregation.round import AggregationRound
from fedtrain.aggregation.server import ServerState
from fedtrain.aggregation.units import carried
from fedtrain.aggregation.updates import Update, open_updates
from fedtrain.aggregation.verdicts import Verdicts
from fedtrain.contract import (
    MANIFEST_FILE,
    SCHEMA_FILE,
    AggregateTask,
    Message,
    parted_digest,
)
from fedtrain.errors import ContractError
from fedtrain.files import codecs, pairs
from fedtrain.files.manifest import Manifest
from fedtrain.files.publication import published
from fedtrain.strategies import Strategy


def aggregate(task: AggregateTask, root: Path, threads: int, peers: Peers | None = None) -> Message:
    """Aggregate the updates of `task`, publish the next global model, and report the result.

    If several processes (shards) share the aggregation, only the first shard reports the result;
    the others return an empty message. Raises VerdictsError if too few updates are valid, OSError
    if the exchange volume fails, and another FedtrainError for other faults.
    """
    watch = Stopwatch()
    peers = peers or SingleShard(task, root)
    folder = root / task.output
    text = published(folder, MANIFEST_FILE)
    if text is not None:
        say(f"{task.output} is already published; nothing to do")
    else:
        if peers.index == 0:
            prune.leftovers_before(folder)
        try:
            text = _publish(task, root, threads, peers)
        except Over:
            text = published(folder, MANIFEST_FILE)
    if peers.index > 0 or text is None:
        return Message()
    manifest = Manifest.from_json(text)
    prune.after(task, root)
    measured = {
        "digest": manifest.digest,
        "bytes": manifest.counters.get("bytes", 0),
        "seconds": round(watch.seconds, 3),
        "peakMemory": peak_memory(),
        **manifest.measured,
        **_space(root),
    }
    if task.sealing is not None:  # the operator estimates the rounding error from the model's size
        measured["elements"] = manifest.counters["elements"]
    verdicts = Verdicts(
        candidates=task.candidates, accepted=manifest.accepted, rejected=manifest.rejected
    )
    sentence = f"{len(manifest.accepted)} of {len(task.candidates)} updates became {task.output}"
    return Message(message=sentence, result=verdicts.result(measured, task.missing))


def _space(root: Path) -> dict[str, int]:
    """Free and total bytes of the exchange's volume after this aggregation."""
    volume = os.statvfs(root)
    free, size = volume.f_bavail * volume.f_frsize, volume.f_blocks * volume.f_frsize
    return {"exchangeFree": free, "exchangeSize": size}


def _publish(task: AggregateTask, root: Path, threads: int, peers: Peers) -> str | None:
    """Publish the next global model; return its manifest, or None in all but the first shard."""
    if task.sealing is not None:
        from fedtrain.aggregation import unsealing

        return unsealing.publish(task, root, threads)
    strategy, codec = strategy_of(task), _codec(task)
    _check_adapters(task)
    with ExitStack() as opened:
        base = open_base(task, root, opened)
        model_digest, state_digest = parted_digest(task.model.digest)
        folder = root / task.model.path
        state = opened.enter_context(ServerState(folder, strategy.slots, state_digest))
        state.check(base.schema.tensors)
        tensors = carried(base.schema, codec)
        intake = Intake(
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
        standing, updates = taken_in(task, intake, threads, peers, opened)
        this = AggregationRound(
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
        this.enough(weighed(task, standing)[0])
        with peers.publication() as new:
            folded = this.run(standing, new.path)
            if peers.index > 0:
                return None
            manifest = manifest_of(task, base, folded)
            files = {SCHEMA_FILE: base.schema_text, **folded.indexes, **base.files}
            return new.commit(manifest.to_json(), files)


def taken_in(
    task: AggregateTask, intake: Intake, threads: int, peers: Peers, opened: ExitStack
) -> tuple[CandidateStates, dict[int, Update]]:
    """Check the updates' receipts and headers, and share the results with the other shards.

    Returns which updates are accepted or refused, and the open files of the valid updates.
    """
    candidates = tuple(sorted(task.candidates))
    inspected = dict(enumerate(inspect_all(intake, candidates, threads)))
    refusals = [
        Refusal(candidate=number, reason=one.reason, sentence=one.sentence)
        for number, one in inspected.items()
        if one.reason is not None
    ]
    passed = {number: one for number, one in inspected.items() if one.reason is None}
    updates, gone = open_updates(opened, intake, passed)
    claims = tuple(
        Claim(
            candidate=number,
            samples=one.samples,
            digest=one.digest,
            size=one.size,
            length=one.length,
            epsilon=one.epsilon,
            signed=one.signed,
            boxes=one.boxes,
        )
        for number, one in passed.items()
        if number in updates
    )
    report = merged(peers.share(0, PassReport(refusals=(*refusals, *gone), claims=claims)))
    standing = CandidateStates(
        candidates=candidates,
        claims={claim.candidate: claim for claim in report.claims},
        refusals={refusal.candidate: refusal for refusal in report.refusals},
    )
    for (participant, attempt), refusal in (
        (candidates[refusal.candidate], refusal) for refusal in report.refusals
    ):
        say(f"refused {participant}, attempt {attempt}: {refusal.reason}: {refusal.sentence}")
    return standing, updates


def strategy_of(task: AggregateTask) -> Strategy:
    try:
        return strategies.strategy(task.strategy)
    except ValueError as error:
        raise ContractError("StrategyUnknown", str(error)) from error


def _codec(task: AggregateTask) -> codecs.Codec | None:
    try:
        return codecs.codec(task.codec)
    except ValueError as error:
        raise ContractError("CodecUnknown", str(error)) from error


def _check_adapters(task: AggregateTask) -> None:
    """Repeat the API's checks of `spec.adapters`; raise ContractError (BadTask) if one fails."""
    aggregation = (task.adapters or {}).get("aggregation", "Factors")
    if aggregation not in pairs.AGGREGATIONS:
        raise ContractError("BadTask", f"adapters.aggregation: {aggregation!r} is unknown")
    if aggregation != "Product":
        return
    codec = None if task.codec is None else task.codec.get("name")
    for wrong, what in (
        (task.strategy.get("name") not in pairs.AVERAGING, task.strategy.get("name")),
        (task.norm_bound is not None, "normBound"),
        (codec not in (None, "BFloat16"), codec),
        (task.precision == "Exact", "Exact"),
    ):
        if wrong:
            sentence = f"the adapter aggregation Product does not work with {what}; use Factors"
            raise ContractError("BadTask", sentence)
