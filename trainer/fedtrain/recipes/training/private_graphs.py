"""Replays the private pass of a short record from a CUDA graph.

There is a graph for each of a few widths, and all are captured on made-up records before a real one
is read. A record's own length chooses its graph, it overwrites all inputs, and the kernels are
deterministic. So its gradient is the same, bit for bit, whoever else was drawn.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from fedtrain.privacy.dpsgd.model_snapshot import ModelSnapshot
from fedtrain.recipes.training import cuda_graphs
from fedtrain.recipes.training.batches import Batch, widen_batch
from fedtrain.recipes.training.lean_check import replace_layers
from fedtrain.recipes.training.loading import get_logit_tolerance
from fedtrain.recipes.training.memory import preserve_state
from fedtrain.recipes.training.packing import describe_error
from fedtrain.recipes.training.runner import ModelRunner

WIDTHS = (64, 128, 256, 384, 512, 768, 1024)
"""Each graph takes time to capture, and a longer record gains less from one."""


@dataclass(frozen=True, slots=True)
class _Graph:
    kernels: torch.cuda.CUDAGraph
    inputs: Batch
    loss: Tensor


class PrivateGraphs:
    """The graphs for records of up to `length` tokens. The constructor raises what a capture does.

    The `trained` weights must be contiguous float32 tensors.
    """

    def __init__(self, runner: ModelRunner, trained: Sequence[Tensor], length: int) -> None:
        self._runner, self._trained = runner, trained
        model, sizes = runner.recipe.model, [one.numel() for one in trained]
        self._tensors = [*model.parameters(), *model.buffers()]
        self._memory = [one.detach() for one in self._tensors]
        self._vector = trained[0].new_zeros(sum(sizes))
        parts = zip(self._vector.split(sizes), trained, strict=True)  # type: ignore[no-untyped-call]
        self._gradients = [part.view(1, *one.shape) for part, one in parts]
        widths = {runner.micro_batches.round_width(min(width, length)) for width in WIDTHS}
        self.widths = sorted(widths)
        self._graphs: dict[int, _Graph] = {}
        pool = torch.cuda.graph_pool_handle()
        with _compute_deterministically():
            cuda_graphs.warm_up(lambda: self._run_pass(self._make_up(self.widths[0])))
            # The widest comes first, so that the others fit into its memory.
            for width in reversed(self.widths):
                self._graphs[width] = self._capture(self._make_up(width), pool)

    def differentiate(self, batch: Batch) -> tuple[list[Tensor], Tensor] | None:
        """A record's gradients and mean loss, or None if no graph suits it.

        The gradients hold only until the next call.
        """
        longest = max(rows.shape[1] for rows in batch.values())
        width = next((width for width in self.widths if longest <= width), None)
        if width is None or len(batch["labels"]) > 1 or self._has_moved():
            return None
        graph, widened = self._graphs[width], widen_batch(batch, width)
        for name, rows in graph.inputs.items():
            rows.copy_(widened[name])
        graph.kernels.replay()
        return self._gradients, graph.loss.clone()

    def _has_moved(self) -> bool:
        """Whether a tensor of the model now has other memory than the graphs read."""
        pairs = zip(self._tensors, self._memory, strict=True)
        return any(now.data_ptr() != before.data_ptr() for now, before in pairs)

    def _make_up(self, width: int) -> Batch:
        objective = self._runner.recipe.objective
        return self._runner.move(widen_batch(objective.collate([objective.make_up(2)]), width))

    def _capture(self, inputs: Batch, pool: object) -> _Graph:
        kernels, loss = cuda_graphs.capture(lambda: self._run_pass(inputs), pool)
        return _Graph(kernels, inputs, loss)

    def _run_pass(self, inputs: Batch) -> Tensor:
        model, objective = self._runner.recipe.model, self._runner.recipe.objective
        with self._runner.autocast(), objective.fix_shapes():
            loss = objective.compute_losses(model, inputs) / objective.count_targets(inputs)
        gradients = torch.autograd.grad(loss, self._trained, materialize_grads=True)
        torch.cat([one.flatten() for one in gradients], out=self._vector)
        return loss.detach()


def capture_graphs(
    runner: ModelRunner, trained: Sequence[Tensor], length: int
) -> PrivateGraphs | None:
    """The graphs, if they agree with an ordinary pass on all ranks; collective.

    Otherwise the rank that gets a record, and so the other drawn people, would decide its rounding.
    """
    model, graphs = runner.recipe.model, None
    if runner.recipe.objective.loads_inputs:
        return None
    original = ModelSnapshot(model)
    with preserve_state(model, runner.device, training=True):
        try:
            # Only the graphs keep these layers' kernels, because the snapshot restores the model.
            replace_layers(model, runner.device, runner.ranks, bf16=runner.bf16)
            lean = ModelSnapshot(model)
            graphs = PrivateGraphs(runner, trained, length)
            problem = "a pass changes the model" if lean.is_outdated() else None
            original.restore()
            problem = problem or _find_difference(runner, trained, graphs)
        except Exception as error:  # Whatever this model or card raises, ordinary passes may work.
            problem = f"a trial raised {describe_error(error)}"
    original.restore()
    if problem := next(filter(None, runner.ranks.gather(problem)), None):
        runner.log(f"private passes use no CUDA graphs, because {problem}")
        return None
    return graphs


def _find_difference(
    runner: ModelRunner, trained: Sequence[Tensor], graphs: PrivateGraphs
) -> str | None:
    """Try another record than the captured one, with the same dropout masks for both passes."""
    model, objective, width = runner.recipe.model, runner.recipe.objective, graphs.widths[0]
    batch = objective.collate([objective.make_up(width - 1)])
    with torch.random.fork_rng([runner.device]):
        found = graphs.differentiate(batch)
    if found is None:
        return "a record has several rows"
    inputs = runner.move(widen_batch(batch, width))
    with runner.autocast():
        loss = objective.compute_losses(model, inputs) / objective.count_targets(inputs)
        tolerance = get_logit_tolerance(model)
    gradients = torch.autograd.grad(loss, trained, materialize_grads=True)
    replayed, right = (torch.cat([one.flatten() for one in own]) for own in (found[0], gradients))
    is_close = replayed.dist(right) <= tolerance * right.norm()  # false for a NaN
    return None if is_close else "a trial gave another gradient"


@contextlib.contextmanager
def _compute_deterministically() -> Iterator[None]:
    """By default, attention's backward pass adds its terms in the order in which they are ready."""
    before = torch.get_deterministic_debug_mode()
    fills = torch.utils.deterministic.fill_uninitialized_memory  # type: ignore[attr-defined]
    torch.set_deterministic_debug_mode("error")
    torch.utils.deterministic.fill_uninitialized_memory = False  # type: ignore[attr-defined]
    try:
        yield
    finally:
        torch.set_deterministic_debug_mode(before)
        torch.utils.deterministic.fill_uninitialized_memory = fills  # type: ignore[attr-defined]
