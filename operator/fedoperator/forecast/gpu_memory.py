"""Estimates the bytes of tensors that a recipe has on each GPU at the peak of a step.

The peak is what stays (weights and the optimizer's state) plus the largest of five moments: the end
of the forward pass, and the backward pass of the loss, the last block, the first and the embedding.
Every term is the size of a tensor, for a GPU that computes in bfloat16: a factor of 2 is a value in
bfloat16, and 4 one in float32. `python -m benchmarks.gpu_memory` compares it with a simulation.
"""

import math
from dataclasses import dataclass, replace

from fedoperator.forecast.model_shape import Linear, ModelShape, UnknownModelError
from fedtrain.contract import passes

_NF4_BYTES = 1 / 2 + 1 / 64
"""Four bits for a weight, and a byte for the scale of 64 weights."""
_LOGITS_PER_PIECE = passes.PIECE_BYTES // 4
_FEATURE_TOKENS = 16384
_WIDTH_MULTIPLE = 128
"""These three are the recipes' own, which the operator cannot import; a test compares them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """All that a participant's memory depends on, besides the model.

    Attributes:
        has_head: whether the recipe predicts tokens, rather than a few labels.
        gpus: the participant's processes, on all its nodes.
        rank, targets: those of LoRA; a rank of None trains all weights.
        top_layers: how many blocks have an adapter, if not all.
        micro_batch: None if the recipe chooses it, which it can lower to one record.
        packing, recomputes, keeps_activations: whether the manifest forces these.
        copies: further copies of the trained weights that the strategy keeps.
    """

    has_head: bool
    trains: bool
    gpus: int
    batch: int
    micro_batch: int | None
    max_length: int
    rank: int | None
    targets: tuple[str, ...]
    top_layers: int | None
    quantized: bool
    packing: bool
    fsdp: bool
    recomputes: bool
    keeps_activations: bool
    frozen: bool
    private: bool
    copies: int
    head_start: bool
    has_images: bool = False

    @property
    def shards(self) -> int:
        return self.gpus if self.fsdp else 1

    @property
    def records(self) -> int:
        """A GPU's share of a step."""
        return math.ceil(self.batch / self.gpus)

    @property
    def rows(self) -> int:
        """The records of the largest pass that has to fit."""
        if self.micro_batch is None or (self.private and self.trains):
            return 1
        return min(self.micro_batch, self.records) if self.trains else self.micro_batch


def estimate_peak(model: ModelShape, setup: Setup) -> int:
    """The least that the recipe needs; it takes more for speed if there is room.

    Raises UnknownModelError if the recipe cannot train `model`, or LoRA has unusual targets.
    """
    if setup.has_images:
        raise UnknownModelError("the memory that a vision tower needs for images is not modeled")
    if setup.has_head and model.family.is_encoder:
        raise UnknownModelError("SFT needs a causal language model, and this is an encoder")
    if model.encoder and (setup.packing or not setup.has_head):
        raise UnknownModelError("an encoder-decoder model needs SFT without packing")
    step = _Step(model, setup)
    if setup.frozen:
        tokens = step.width if setup.private else max(step.width, _FEATURE_TOKENS)
        weights = (4 if setup.private else 2) * step.parameters
        return round(weights + tokens * step.count_passing(4))
    return round(step.count_weights() + (step.train() if setup.trains else step.evaluate()))


def plan_keeping(model: ModelShape, setup: Setup, room: int) -> Setup | None:
    """The pass whose activations the recipe keeps if its tensors may take `room` bytes, or None if
    it recomputes them. This is the recipe's own rule, for records of `max_length`."""
    if setup.keeps_activations:
        return setup
    if setup.recomputes:
        return None
    least = _Step(model, setup)
    shapes = [(setup.rows, least.width)]
    if setup.private and least.trained <= passes.MAX_VECTOR_VALUES:
        room -= round(least.gradients)  # the vector in which a record is clipped
    if setup.micro_batch is None and not setup.private:
        widest = min(passes.GPU_TOKENS, model.context) if least.packs else least.width
        tried = passes.list_shapes(widest, packed=least.packs)
        shapes = passes.list_keeping_shapes(tried, least.width)
    for rows, width in shapes:
        kept = replace(
            setup,
            keeps_activations=True,
            packing=least.packs,
            micro_batch=rows,
            batch=rows * setup.gpus,
            max_length=width,
        )
        step = _Step(model, kept)
        free = room - step.count_weights() - step.count_lasting() - step.gradients
        if passes.is_ample(step.train() - step.count_lasting(), free):
            return kept
    return None


def count_trained(model: ModelShape, setup: Setup) -> int:
    """The parameters that a step changes. Raises UnknownModelError if LoRA has unusual targets."""
    return _Step(model, setup).trained


class _Step:
    def __init__(self, model: ModelShape, setup: Setup) -> None:
        self.model, self.setup = model, setup
        self.is_full, self.is_sharded = setup.rank is None, setup.shards > 1
        # A private step skips PEFT's casts, but the least memory must also cover its Alone.
        self.casts_inputs = setup.private and not setup.keeps_activations
        self.parameters = model.count_parameters(with_head=setup.has_head)
        self.block = model.block_linears + model.block_experts
        blocks = model.all_linears + model.layers * model.block_experts
        # T5's first blocks have an embedding of positions, and so are sharded with the root.
        blocks -= model.family.is_t5 * sum(stack.block_linears for stack in model.stacks)
        self.root = self.parameters - blocks - model.tower
        self.head = model.embedding if setup.has_head else 0
        self.adapted, self.adapts_experts = _find_targets(model, setup)
        # The layers that the backward pass reaches, first in the decoder and then in its encoder.
        top = setup.top_layers or sum(stack.layers for stack in model.stacks)
        self.layers, self.stacks = min(top, model.layers), [self]
        if model.encoder and top > self.layers:
            self.stacks.append(_Step(model.encoder, replace(setup, top_layers=top - self.layers)))
        adapters = sum(stack.layers * stack._count_adapter() for stack in self.stacks)
        self.trained: int = self.parameters if self.is_full else adapters
        # Only FSDP gives a model whose weights are all trained its weights in bfloat16.
        self.has_wide_weights = self.is_full and not self.is_sharded
        # Autocast runs LayerNorm in float32, and an encoder's block ends with one.
        ends_with_norm = model.family.is_encoder or model.family.layout == "bart"
        self.state = 4 if self.has_wide_weights or ends_with_norm else 2
        multiple = _WIDTH_MULTIPLE * math.ceil(setup.max_length / _WIDTH_MULTIPLE)
        self.width = min(multiple, model.context)
        self.tokens = setup.rows * self.width
        self.gradients = 4 * (self.trained - self.is_full * model.tower) / setup.shards
        has_encoder = model.family.is_t5 or model.family.layout == "bart"
        may_pack = setup.has_head and setup.trains and not setup.private and not has_encoder
        self.packs = may_pack and (setup.packing or setup.micro_batch is None)
        if self.packs:
            self.has_mask = model.family.keeps_mask
        else:  # SFT leaves padding unmasked, because no token sees what follows it.
            self.has_mask = not setup.has_head or has_encoder or 0 < model.window <= self.width
        self.bias = model.family.is_t5 * model.heads * self.width  # values per token

    def _count_adapter(self) -> int:
        hidden, experts = self.model.hidden, self.model.experts
        sides = sum(linear.inputs + linear.outputs for linear in self.adapted)
        sides += self.adapts_experts * experts.total * (2 * hidden + 3 * experts.inner)
        return (self.setup.rank or 0) * sides

    def count_weights(self) -> float:
        model, setup = self.model, self.setup
        frozen = 0.0 if self.is_full else 2.0 * self.parameters
        if setup.quantized:  # bitsandbytes takes only linear layers, so experts keep their 16 bits
            narrowing = sum(stack.layers * stack.inner * stack.hidden for stack in model.stacks)
            kept = model.family.is_t5 * narrowing  # Transformers does not quantize T5's wo
            frozen -= (2 - _NF4_BYTES) * (model.all_linears - kept)
        return (frozen + 4 * self.trained) / setup.shards

    def evaluate(self) -> float:
        passing = self.tokens * self.count_passing(self.state)
        gathered = 2 * self.root + max(2 * self.root, 4 * self.block) if self.is_sharded else 0
        return gathered + self._count_casts() + max(passing, self._count_loss())

    def count_lasting(self) -> float:
        """The bytes that stay from step to step, without the weights."""
        setup = self.setup
        # AdamW has two moments. A private step adds the sum of the clipped gradients and a copy of
        # the weights, and DDP adds its buckets.
        extra = 2 if setup.private else int(setup.gpus > 1 and not self.is_sharded)
        return self.gradients * (2 + extra + setup.copies + setup.head_start)

    def train(self) -> float:
        """The peak of a step, without the weights."""
        model, setup, gradients = self.model, self.setup, self.gradients
        earlier = gradients if setup.records > setup.rows and not setup.private else 0

        saved, casts = self._count_block_activations(), self._count_casts()
        activations = sum(stack._count_activations() for stack in self.stacks)
        kept = activations + (casts if setup.keeps_activations else 0)
        again = 0 if setup.keeps_activations else saved + casts / self.layers
        block = again + self.tokens * self._count_flowing() + self._count_block_weights()

        # FSDP holds the embedding and the output layer whole, and twice while it gathers them.
        root = 2 * self.root if self.is_sharded else 0
        head_gradient = self.is_full * (2 if self.is_sharded else 4) * self.head
        # The last norm's tensors, and the hidden states of the learned tokens.
        ends = self.tokens * (4 + 2 * self.state) * model.hidden
        # The pieces of the loss add up the output layer's gradient in bfloat16, and each casts the
        # layer again if it is in float32. A piece's own gradient comes after its logits are freed.
        summed = 2 * self.head * (self.is_full + self.has_wide_weights)
        loss = summed + max(self._count_loss(), self.is_full * 2 * self.head)
        return self.count_lasting() + max(
            earlier + root + activations + ends + casts + self._count_loss(),
            earlier + root + kept + ends + max(root, loss + self.is_sharded * 2 * self.block),
            earlier + root + kept + head_gradient + block,
            gradients + root + head_gradient * self.is_sharded + block - again + saved,
            gradients + self._count_last_gradients(accumulates=bool(earlier)),
        )

    def _count_block_activations(self) -> int:
        merged = self.adapts_experts * 2 * self.model.block_experts
        return self.tokens * self._count_saved() + self._count_masks() + merged

    def _count_masks(self) -> int:
        """The bytes of the masks that a block's attention saves, which include T5's bias."""
        rows = self.setup.rows
        if self.model.encoder:
            # A decoder also attends to itself. Its padding is not masked, so all rows share a bias.
            rows += 1 if self.bias else self.setup.rows
        return self.has_mask * 2 * rows * self.width * (self.bias or self.width)

    def _count_activations(self) -> int:
        """The bytes that the forward pass through this stack of blocks leaves behind."""
        inputs = self.tokens * self.state * self.model.hidden
        each = self._count_block_activations() if self.setup.keeps_activations else inputs
        biases = len(self.model.stacks) * self.state * self.bias * self.width
        return self.layers * each + self.has_mask * self.tokens * self.width + biases

    def _count_saved(self) -> int:
        """The bytes per token that a block saves for its backward pass, without masks."""
        model, family = self.model, self.model.family
        # With a mask, keys and values are repeated for all heads.
        keys = model.queries if self.has_mask else model.keys
        attention = 2 * (2 * model.queries + 2 * keys)
        attention *= len(model.stacks)  # a decoder also attends to its encoder
        # A gate saves its input, its result and the other factor. GPT-2 spells out its GELU, which
        # saves three tensors in float32 and one in bfloat16.
        activation = 6 if family.is_gated else 14 if family.layout == "gpt2" else 2
        dropout = 0 if family.is_gated else 2 * model.hidden
        if family.is_t5:  # It has dropout inside its MLP too, and Flan's gate has GPT-2's GELU.
            activation = 1 + (14 + 4 + 2 if family.is_gated else 2)
            dropout = family.norms * model.hidden
        # Experts compute in the dtype of their weights, and save their input only if trained.
        experts, learns = model.experts, self.is_full or self.adapts_experts
        routed = (3 + learns) * experts.inner + (1 + learns) * model.hidden
        mlp = activation * model.inner + self.state * experts.active * routed
        return self._count_norms() + attention + dropout + mlp + 2 * self._count_inputs()

    def _count_norms(self) -> int:
        """The bytes per token that a block's norms save."""
        model, family = self.model, self.model.family
        states = family.norms * model.hidden
        heads = family.norms_heads * (model.queries + model.keys)
        # A norm saves its input in float32, and RMSNorm its result too if its weight is trained.
        unfused = 4 + self.state * (self.is_full and family.is_gated)
        may_fuse = (family.is_gated or family.is_t5) and not family.offsets_norms
        # With recomputing, the estimate also covers a card whose check refuses the fused norm.
        if not may_fuse or self.setup.private or not self.setup.keeps_activations:
            return (states + heads) * unfused
        # The fused norm saves only its input, which must have the dtype of its weight.
        return states * self.state + heads * (unfused if self.has_wide_weights else 2)

    def _count_inputs(self) -> int:
        """The values per token that linear layers save for the gradients of their weights."""
        if self.casts_inputs and not self.is_full:  # PEFT casts each input, so no two share it
            return sum(linear.inputs for linear in self.adapted)
        trained = self.model.linears if self.is_full else self.adapted
        linears = [linear for linear in trained if linear.source != "attention"]
        if self.state == 4:  # and so does autocast
            return sum(linear.inputs for linear in linears)
        return sum({linear.source: linear.inputs for linear in linears}.values())

    def _count_flowing(self) -> int:
        """The bytes per token of the gradients that exist at once in a block's widest part."""
        model, experts = self.model, self.model.experts
        # The gradient of the activation's result replaces it, and each of its inputs gets one.
        # Before that, LoRA adds a gradient in bfloat16, which PEFT may cast to float32.
        adapted = 6 if self.casts_inputs else 4
        dense = (2 * (1 + model.family.is_gated) if self.is_full else adapted) * model.inner
        routed = self.state * experts.active * 2 * max(experts.inner, model.hidden)
        # A trained bias has a gradient for each row, before and after the mask is applied.
        bias = self.is_full * 2 * self.state * self.bias
        return max(dense, routed, bias) + self.state * model.hidden

    def count_passing(self, size: int) -> int:
        """The bytes per token in a pass without gradients, whose values have `size` bytes."""
        model, experts = self.model, self.model.experts
        tensors = 2 if model.family.is_encoder else 3 if model.family.is_gated else 4
        routed = experts.active * (4 * experts.inner + 2 * model.hidden)
        # T5 holds two biases, and makes two copies of one to mask it.
        attention = 4 * model.queries + self.width + 4 * self.bias
        return self.width + size * (
            max(tensors * model.inner, routed, attention) + 4 * model.hidden
        )

    def _count_block_weights(self) -> int:
        """The bytes of further forms of a block's weights during its backward pass."""
        # The gradient of the experts' merged weights, and the adapter's product.
        merged = self.adapts_experts * 2 * self.model.block_experts
        if self.is_sharded:
            # This block and the next one, its gradients, and those of the last one being reduced.
            return merged + self.block * (2 + 2 + self.is_full * (2 + 4))
        largest = max(linear.size for linear in self.model.linears)
        return merged + (2 * largest if self.setup.quantized else self.is_full * 6 * largest)

    def _count_casts(self) -> int:
        """Autocast keeps a bfloat16 copy of each float32 matrix until the forward pass ends."""
        if self.has_wide_weights:
            return 2 * (self.model.all_linears + self.head)
        return 0 if self.is_sharded else 2 * self.trained

    def _count_loss(self) -> int:
        """A piece's log-probabilities, their gradient and that of its logits."""
        logits = min(self.tokens * self.model.vocabulary, _LOGITS_PER_PIECE)
        return 3 * 4 * logits if self.setup.has_head else 0

    def _count_last_gradients(self, *, accumulates: bool) -> int:
        """The bytes beside the finished gradients, when that of the embedding arrives."""
        if not self.is_full:
            return 0
        if self.is_sharded:  # FSDP copies them to float32, and only then makes this rank's shard
            return (2 + 4) * self.root - (0 if accumulates else 4 * self.root // self.setup.shards)
        is_shared = self.model.is_tied and self.setup.has_head
        # Clipping makes two copies of one gradient at a time.
        return 4 * self.model.embedding * (2 if self.setup.private else is_shared + accumulates)


def _find_targets(model: ModelShape, setup: Setup) -> tuple[list[Linear], bool]:
    """The linear layers of a block that get an adapter, and whether its experts do."""
    if setup.rank is None:
        return [], False
    if setup.targets in ((), ("all-linear",)):
        return list(model.linears), False
    names = set(setup.targets) - ({"experts"} if model.experts.total else set())
    found = {
        name: [linear for linear in model.linears if f".{linear.name}".endswith(f".{name}")]
        for name in names
    }
    if unknown := [name for name, linears in found.items() if not linears]:
        raise UnknownModelError(f"the formula does not cover {min(unknown)!r:.50} in targetModules")
    return list({one for linears in found.values() for one in linears}), "experts" in setup.targets
