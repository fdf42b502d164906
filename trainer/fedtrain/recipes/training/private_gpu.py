"""Chooses how a GPU computes private steps, from made-up records and never from real ones."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from fedtrain.contract.passes import MAX_VECTOR_VALUES, Shape
from fedtrain.privacy.dpsgd.mechanism import VectorSum
from fedtrain.privacy.dpsgd.model_snapshot import ModelSnapshot
from fedtrain.recipes.training.activations import disable_checkpointing
from fedtrain.recipes.training.memory import MemoryProbe, count_trained_bytes
from fedtrain.recipes.training.runner import ModelRunner


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuChoices:
    """vector: None if gradients are clipped tensor by tensor."""

    vector: VectorSum | None
    stops_recomputing: bool

    def apply(self, runner: ModelRunner) -> None:
        """Set the model up again, because each task with a budget begins by resetting it."""
        runner.skip_casts()
        if self.stops_recomputing:
            disable_checkpointing(runner.recipe.model)


def fit_private_steps(
    runner: ModelRunner,
    trained: Sequence[Tensor],
    run_passes: Callable[[], None],
    *,
    length: int,
    copies: int,
) -> GpuChoices:
    """Spend spare memory first on clipping one vector, then on keeping activations; collective.

    Args:
        run_passes: Differentiates the most demanding made-up records of up to `length` tokens.
        copies: The copies of the trained weights that a step will allocate, besides its sum.
    """
    recipe, shape = runner.recipe, (1, length)

    def run_and_restore(_: Shape) -> None:
        snapshot = ModelSnapshot(recipe.model)
        try:
            run_passes()
        finally:
            snapshot.restore()

    def create_probe(more_copies: int) -> MemoryProbe:
        return MemoryProbe(
            recipe=recipe,
            device=runner.device,
            run_pass=run_and_restore,
            is_sharded=False,
            training=True,
            reserved=(copies + more_copies) * count_trained_bytes(recipe.model),
        )

    runner.skip_casts()
    runner.wait_for_ranks()
    vector, kept = None, False
    if _can_join(trained) and create_probe(VectorSum.COPIES).fits_amply(shape):
        vector = VectorSum(trained)
        runner.log("each record's gradient is clipped as one vector")
    else:
        runner.log("each record's gradient stays in separate tensors, which saves memory")
    if recipe.may_keep_activations:
        probe = create_probe(1 if vector is None else 0)  # the vector comes with its sum
        kept = probe.try_keeping_activations(shape)
        runner.log_activations(kept=kept)
    return GpuChoices(vector=vector, stops_recomputing=kept)


def _can_join(trained: Sequence[Tensor]) -> bool:
    is_plain = all(one.dtype == torch.float32 and one.is_contiguous() for one in trained)
    return is_plain and sum(one.numel() for one in trained) <= MAX_VECTOR_VALUES
