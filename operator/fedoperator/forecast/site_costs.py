"""Estimates the disk space and the host memory that a participant needs.

The optimizer is taken to be AdamW, as in the recipes. `python -m benchmarks.large_round` compares
the disk space with that of a real run.
"""

from dataclasses import dataclass

from fedoperator.api.trainer import processes_per_node
from fedoperator.api.training import TrainingSpec
from fedoperator.forecast import file_sizes, transfers
from fedoperator.forecast.file_sizes import ModelSize
from fedoperator.forecast.model_shape import ModelShape
from fedoperator.resources import copies

_MOMENTS = 2
_CACHE_PER_BYTE_OF_TEXT = 2
"""A token of English has about four bytes, and takes eight with its label."""
_PROCESS_BYTES = 2**30
"""An allowance for Python, torch and Transformers, which take half as much without CUDA."""
_READER_BYTES = 2**29
"""Each process that tokenizes text has its own copy of the libraries and the tokenizer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteCosts:
    """The bytes of the participant that needs the most. What is not known is None.

    Attributes:
        scratch: the peak on the scratch volume, with copies from the hub, without the token cache.
        disks, disk: how many participants' pods get a temporary disk for their copy, and its size.
        checkpoint, optimizer: the size of one checkpoint, and of one optimizer state that is kept.
        models: the peak of the global models, patches and updates that a site holds.
        base: the base model's files, if they are in 16 bits.
        host_memory: that of a pod with GPUs, without the page cache and the processes that read.
        rank_memory: the part of it that each process needs.
        reader_memory: that of each core while the text is tokenized.
    """

    scratch: int
    disks: int
    disk: int
    checkpoint: int
    optimizer: int
    models: int | None
    token_cache: int | None
    base: int | None
    host_memory: int | None
    rank_memory: int | None
    reader_memory: int | None


def estimate_site(
    spec: TrainingSpec, model: ModelSize, shape: ModelShape | None, text_bytes: int | None
) -> SiteCosts:
    """`shape` is that of a recipe's base model, and `text_bytes` the size of the largest corpus."""
    whole = file_sizes.file_bytes(model.tensors)
    moments = _MOMENTS * sum(t.nbytes for t in model.tensors if t.kind == "parameter")
    checkpoint = whole + moments
    optimizer = moments if spec.optimizer_state == "Keep" else 0
    state = optimizer + transfers.estimate_remainders(spec, model).participant // 2
    # The last round's state stays throughout. A checkpoint stays until its successor is complete,
    # and the last one until the new state is.
    scratch = state + checkpoint + max(checkpoint, state)
    has_scratch = any(one.has_scratch for one in spec.participants)

    models = None
    if sites := [one for one in spec.participants if one.site]:
        update = max(file_sizes.update_bytes(model, spec, one) for one in sites)
        # The old model stays until the new one is complete, and the update is gone by then.
        models = whole + max(update, whole + file_sizes.patch_bytes(model, spec))

    base = host_memory = rank_memory = None
    if shape is not None:
        base = 2 * shape.count_parameters(with_head=True)
        ranks = max(processes_per_node(spec.trainer_for(one)) for one in spec.participants)
        # Loading and saving copy one tensor at a time, and the embedding is the largest.
        copied = shape.embedding
        if spec.recipe is not None and not spec.recipe.fsdp and spec.adapters is None:
            copied = shape.count_parameters(with_head=True)  # Loading widens the whole model.
        rank_memory = _PROCESS_BYTES + 4 * copied
        host_memory = ranks * rank_memory
    disks = disk = 0
    if spec.exchange.is_served:
        # An evaluation may overlap the next round, and have its own copy of the global model.
        update = max(file_sizes.update_bytes(model, spec, one) for one in spec.participants)
        copied_base = (base or 0) if spec.model.base else 0
        scratch += 2 * whole + update + copied_base
        disk = copies.measure_copy(whole, copied_base)
        if disk > copies.NODE_DISK_LIMIT:
            disks = sum(not one.has_scratch for one in spec.participants)
    return SiteCosts(
        scratch=scratch if has_scratch else 0,
        disks=disks,
        disk=disk,
        checkpoint=checkpoint if has_scratch else 0,
        optimizer=optimizer,
        models=models,
        token_cache=None if text_bytes is None else _CACHE_PER_BYTE_OF_TEXT * text_bytes,
        base=base,
        host_memory=host_memory,
        rank_memory=rank_memory,
        reader_memory=_READER_BYTES if spec.recipe else None,
    )
