"""Warns about the reference model of TRL's trainers, such as DPO's, which is not exchanged."""

from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor

from fedtrain.contract import REFERENCE_DIFFERS
from fedtrain.files.base_fingerprint import choose_positions
from fedtrain.log import log
from fedtrain.models.sharding import is_sharded
from fedtrain.participant.round import Round
from fedtrain.supervisor import task_warnings

_MOVES = (
    "warning: with sync_ref_model=True, each participant moves a reference model of its own, which "
    "starts over in each new process, so the result depends on spec.pods and on restarts; set "
    "sync_ref_model=False"
)
_DIFFERS = (
    "warning: the initial model differs from the reference model, for example in {!r}, so the loss "
    "is relative to a model without the earlier training; unless you intend that, export the "
    "initial model, with --merge if it is an adapter, and use it as the base model"
)
_RANDOM_FACTORS = (".lora_A.", ".lora_embedding_B.")
"""These differ between two new adapters, but have no effect while the other factor is zero."""


def watch_reference(trainer: Any, iterator: Iterator[Round]) -> Iterator[Round]:
    """Yield the rounds, and warn if the reference moves or is not the initial model; collective."""
    if not hasattr(trainer, "ref_model") or getattr(trainer.args, "beta", None) == 0:
        yield from iterator
        return
    # Without a model of its own, the reference is the script's model before any round is loaded.
    reference = _sample_trained(trainer.model, trainer.ref_model)
    for rnd in iterator:
        warnings = [_MOVES] if getattr(trainer.args, "sync_ref_model", False) else []
        if rnd.number == 1:
            initial = _sample_trained(trainer.model)
            names = [n for n in initial if n in reference and _differ(initial[n], reference[n])]
            warnings += map(_DIFFERS.format, names[:1])
            if names and trainer.is_world_process_zero():
                task_warnings.leave(REFERENCE_DIFFERS)
        if trainer.is_world_process_zero():
            for warning in warnings:
                log(warning)
        yield rnd


def _sample_trained(model: Any, source: Any = None) -> dict[str, Tensor]:
    """Some values of each trained parameter, or of the one with the same name in `source`."""
    others = {} if source is None else dict(source.named_parameters())
    samples = {}
    for name, own in model.named_parameters():
        if own.requires_grad and not any(part in name for part in _RANDOM_FACTORS):
            weight = others.get(name, own).detach()
            weight = weight.full_tensor() if is_sharded(weight) else weight
            if not weight.is_meta:  # as an offloaded layer is
                positions = torch.from_numpy(choose_positions(tuple(weight.shape)))
                samples[name] = weight.reshape(-1)[positions.to(weight.device)].cpu()
    return samples


def _differ(one: Tensor, other: Tensor) -> bool:
    """Whether two samples differ by more than a cast to 16 bits."""
    return not any(torch.equal(one.to(to), other.to(to)) for to in (torch.bfloat16, torch.float16))
