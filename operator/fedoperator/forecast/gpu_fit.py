"""Says whether a recipe fits a GPU, and finds the smallest changes that would make it fit."""

import itertools
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Literal, NamedTuple

from fedoperator.api.participant import Participant
from fedoperator.api.trainer import processes_per_node
from fedoperator.api.training import TrainingSpec
from fedoperator.forecast.gpu_memory import Setup, estimate_peak, plan_keeping
from fedoperator.forecast.model_shape import ModelShape
from fedtrain.contract import DEFAULT_RANK

Verdict = Literal["fits", "close", "too large"]
Activations = Literal["kept", "recomputed"]

GIB = 2**30
MARGIN = 0.15
"""The share of the tensors that must be free too, for the formula's error and for fragmentation."""
_SHORTEST = 256
_MORE_GPUS = (2, 4, 8, 16, 32, 64)


class Change(NamedTuple):
    """An edit of the manifest, and the fields of `Setup` that it changes."""

    text: str
    fields: dict[str, Any]


def describe_setup(spec: TrainingSpec, party: Participant) -> Setup:
    recipe, trainer, strategy = spec.recipe, spec.trainer_for(party), spec.effective_strategy
    assert recipe is not None
    micro_batch = (party.recipe and party.recipe.micro_batch_size) or recipe.micro_batch_size
    rows = recipe.info.rows_together  # The model's memory depends on sequences, not records.
    micro_batch = micro_batch and micro_batch * rows
    rank = (party.adapter_rank or spec.adapters.rank or DEFAULT_RANK) if spec.adapters else None
    return Setup(
        has_head=recipe.info.predicts_tokens,
        trains=not spec.only_evaluates and party.name in spec.by_name,
        gpus=(trainer.nodes or 1) * processes_per_node(trainer),
        batch=recipe.batch_size * rows,
        micro_batch=None if recipe.packing else micro_batch,  # packed rows are always fitted
        max_length=recipe.usual_length,
        rank=rank,
        targets=tuple(recipe.target_modules or ()),
        top_layers=recipe.lora_layers,
        quantized=recipe.quantization is not None,
        packing=bool(recipe.packing),
        fsdp=recipe.fsdp,
        recomputes=recipe.gradient_checkpointing,
        keeps_activations=bool(recipe.keep_activations),
        frozen=bool(recipe.freeze_base),
        private=spec.budget is not None,
        copies=bool(strategy.to_task().get("mu")) + strategy.info.control_variates,
        head_start=bool(recipe.head_start),
        has_images=bool(recipe.images),
    )


def estimate_overhead(setup: Setup) -> int:
    """An allowance, not a measurement: a GiB for CUDA and its libraries, and another for NCCL."""
    return GIB if setup.gpus == 1 else 2 * GIB


def judge_fit(model: ModelShape, setup: Setup, card: int) -> Verdict:
    """The verdict for GPUs with `card` bytes each. Raises UnknownModelError."""
    tensors, room = estimate_peak(model, setup), card - estimate_overhead(setup)
    if tensors > room:
        return "too large"
    return "close" if tensors * (1 + MARGIN) > room else "fits"


def judge_activations(model: ModelShape, setup: Setup, card: int) -> Activations | None:
    """What the recipe does with its activations on such GPUs, or None if it has none to keep."""
    if not setup.trains or setup.frozen:
        return None
    return "kept" if plan_keeping(model, setup, card - estimate_overhead(setup)) else "recomputed"


def find_remedies(model: ModelShape, setup: Setup, card: int) -> list[tuple[str, ...]]:
    """The sets of changes after which the recipe fits, none of which has a change to spare.

    The smallest sets come first, and among them those that leave the training's result as it is.
    If all of them need more GPUs, one that makes it a close fit on the present ones precedes them.
    """
    found = _find_changes(model, setup, card, "fits")
    remedies = [tuple(change.text for change in changes) for changes in found]
    if all(map(_adds_gpus, found)) and judge_fit(model, setup, card) == "too large":
        for changes in _find_changes(model, setup, card, "close"):
            if not _adds_gpus(changes):
                *others, last = (change.text for change in changes)
                return [(*others, f"{last} (close)"), *remedies]
    return remedies


def _adds_gpus(changes: tuple[Change, ...]) -> bool:
    return any("gpus" in change.fields for change in changes)


def _find_changes(
    model: ModelShape, setup: Setup, card: int, verdict: Verdict
) -> list[tuple[Change, ...]]:
    kinds = [options for options in _list_changes(model, setup) if options]
    found: dict[frozenset[int], tuple[Change, ...]] = {}
    for count in range(1, len(kinds) + 1):
        for chosen in map(frozenset, itertools.combinations(range(len(kinds)), count)):
            if any(smaller < chosen for smaller in found):
                continue
            for changes in itertools.product(*(kinds[at] for at in sorted(chosen))):
                changed = replace(setup, **{k: v for one in changes for k, v in one.fields.items()})
                if _is_allowed(changed) and judge_fit(model, changed, card) == verdict:
                    found[chosen] = changes
                    break
    return list(found.values())


def _is_allowed(setup: Setup) -> bool:
    if setup.fsdp and (setup.quantized or setup.private or setup.frozen):
        return False
    if setup.quantized and (setup.rank is None or not setup.has_head):
        return False
    return setup.rank is None or not setup.frozen


def _list_changes(model: ModelShape, setup: Setup) -> Iterator[list[Change]]:
    """For each field, the values to try, with the mildest first."""
    if setup.rows > 1:
        yield [Change("remove recipe.microBatchSize", {"micro_batch": None})]
    if setup.keeps_activations:
        yield [Change("remove recipe.keepActivations", {"keeps_activations": False})]
    if setup.head_start:
        yield [Change("remove recipe.headStart", {"head_start": False})]
    if setup.gpus > 1 and not setup.fsdp:
        yield [Change("set recipe.fsdp: true", {"fsdp": True})]
    if setup.rank is None and setup.trains:
        yield [Change("add spec.adapters", {"rank": DEFAULT_RANK})]
    if not setup.quantized:
        text = "replace recipe.fsdp by" if setup.fsdp else "set"
        yield [Change(f"{text} recipe.quantization: NF4", {"quantized": True, "fsdp": False})]
    longest = min(setup.max_length, model.context)
    lengths = [2**n for n in range((longest - 1).bit_length()) if 2**n >= _SHORTEST]
    yield [Change(f"set recipe.maxLength: {n}", {"max_length": n}) for n in reversed(lengths)]
    instead = " instead of recipe.quantization" if setup.quantized else ""
    yield [
        Change(
            f"use {count} GPUs with recipe.fsdp{instead}",
            {"gpus": count, "fsdp": True, **({"quantized": False} if setup.quantized else {})},
        )
        for count in _MORE_GPUS
        if count > setup.gpus
    ]
