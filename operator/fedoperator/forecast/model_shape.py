"""Reads the sizes of a model's matrices from its `config.json`, without Transformers.

Biases and the weights of norms are left out, because they are about a thousandth of a model.
`tests/forecast/test_model_shape.py` compares each family with the model that Transformers builds.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal, NamedTuple


class UnknownModelError(Exception):
    """The formula does not cover a model, or a way to train it. The message says why."""


class Linear(NamedTuple):
    """A linear layer of a block. Those with the same `source` read the same tensor."""

    name: str
    inputs: int
    outputs: int
    source: str

    @property
    def size(self) -> int:
        return self.inputs * self.outputs


class Experts(NamedTuple):
    """A block's routed experts, of which each token passes `active`, each `inner` wide."""

    total: int = 0
    active: int = 0
    inner: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Family:
    """What a `model_type` implies.

    Attributes:
        layout: how a block is built, named after the best-known model that has it.
        norms, norms_heads: a block's norms of the hidden state, and whether it has two more for
            queries and keys.
        offsets_norms: whether its RMS norms add 1 to their weights, and so are not fused.
        keeps_mask: whether packed rows need a dense mask, because of dropout or a soft cap.
        defaults: what Transformers assumes if config.json leaves a field out.
        names: the family's own names for fields.
    """

    layout: Literal["llama", "phi3", "gpt2", "bert", "distilbert", "t5", "flan", "bart"] = "llama"
    norms: int = 2
    norms_heads: bool = False
    offsets_norms: bool = False
    keeps_mask: bool = False
    defaults: Mapping[str, Any] = field(default_factory=dict)
    names: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_encoder(self) -> bool:
        return self.layout in ("bert", "distilbert")

    @property
    def is_gated(self) -> bool:
        return self.layout in ("llama", "phi3", "flan")

    @property
    def is_t5(self) -> bool:
        """Whether attention has a bias for each head and pair of positions."""
        return self.layout in ("t5", "flan")


_TIED = {"tie_word_embeddings": True}
_WINDOW = {"sliding_window": 4096}
_GEMMA = {**_TIED, "head_dim": 256, "num_key_value_heads": 4}
_GEMMA3 = {"vocab_size": 262208, "num_attention_heads": 8, "max_position_embeddings": 131072}
_ROUTED = {"num_experts": "num_local_experts"}
_T5_NAMES = {
    "hidden_size": "d_model",
    "head_dim": "d_kv",
    "intermediate_size": "d_ff",
    "num_attention_heads": "num_heads",
    "num_hidden_layers": "num_layers",
}
_T5 = {**_TIED, "head_dim": 64, "max_position_embeddings": 2**30}  # Its positions are relative.
_MT5 = {**_T5, "feed_forward_proj": "gated-gelu"}
_BART_NAMES = {
    "hidden_size": "d_model",
    "intermediate_size": "encoder_ffn_dim",
    "num_attention_heads": "encoder_attention_heads",
    "num_hidden_layers": "encoder_layers",
}
FAMILIES: Mapping[str, Family] = {
    "llama": Family(),
    "granite": Family(),
    "mistral": Family(defaults={**_WINDOW, "num_key_value_heads": 8}),
    "mixtral": Family(defaults={"num_key_value_heads": 8}, names=_ROUTED),
    "smollm3": Family(defaults={**_TIED, "num_key_value_heads": 4}),
    "olmo2": Family(norms_heads=True),
    "olmoe": Family(norms_heads=True),
    "qwen2": Family(defaults={"num_key_value_heads": 32}),
    "qwen2_moe": Family(defaults={"num_key_value_heads": 16}),
    "qwen3": Family(norms_heads=True, defaults={"num_key_value_heads": 32, "head_dim": 128}),
    "qwen3_moe": Family(norms_heads=True, defaults={"num_key_value_heads": 4}, names=_ROUTED),
    "gemma": Family(offsets_norms=True, defaults={**_GEMMA, "num_key_value_heads": 16}),
    "gemma2": Family(norms=4, keeps_mask=True, offsets_norms=True, defaults=_GEMMA | _WINDOW),
    "gemma3_text": Family(
        norms=4, norms_heads=True, offsets_norms=True, defaults=_GEMMA | _GEMMA3 | _WINDOW
    ),
    "phi3": Family(layout="phi3"),
    "gpt2": Family(
        layout="gpt2",
        keeps_mask=True,
        defaults=_TIED,
        names={
            "hidden_size": "n_embd",
            "intermediate_size": "n_inner",
            "num_attention_heads": "n_head",
            "num_hidden_layers": "n_layer",
            "max_position_embeddings": "n_positions",
        },
    ),
    "t5": Family(layout="t5", defaults=_T5, names=_T5_NAMES),
    "mt5": Family(layout="t5", defaults=_MT5, names=_T5_NAMES),
    "bart": Family(layout="bart", defaults=_TIED, names=_BART_NAMES),
    "pegasus": Family(layout="bart", defaults=_TIED, names=_BART_NAMES),
    "bert": Family(layout="bert"),
    "roberta": Family(layout="bert"),
    "xlm-roberta": Family(layout="bert"),
    "distilbert": Family(
        layout="distilbert",
        names={
            "hidden_size": "dim",
            "intermediate_size": "hidden_dim",
            "num_attention_heads": "n_heads",
            "num_hidden_layers": "n_layers",
        },
    ),
}
_MIXTURES = {
    "mixtral": "intermediate_size",
    "olmoe": "intermediate_size",
    "qwen2_moe": "moe_intermediate_size",
    "qwen3_moe": "moe_intermediate_size",
}
"""The mixtures of experts, and the field with the width of an expert."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelShape:
    """A Transformer with `layers` equal blocks.

    Attributes:
        queries, keys: the widths of all heads together.
        inner: the width of the MLP that every token passes, which is 0 if there are only experts.
        others: the parameters of position embeddings and a pooler.
        tower: the parameters of a vision tower, which is loaded although no text passes it.
        window: the width of sliding-window attention, or 0 if no block has it.
        stored_bytes: the size of a parameter in the model's files.
        encoder: the blocks of an encoder-decoder model that read the prompt. The other attributes
            then describe the decoder, whose blocks also attend to that encoder.
    """

    family: Family
    vocabulary: int
    context: int
    layers: int
    hidden: int
    queries: int
    keys: int
    inner: int
    linears: tuple[Linear, ...]
    experts: Experts
    is_tied: bool
    others: int
    tower: int
    window: int
    heads: int
    stored_bytes: int
    encoder: ModelShape | None = None

    @property
    def stacks(self) -> tuple[ModelShape, ...]:
        return (self,) if self.encoder is None else (self, self.encoder)

    @property
    def all_linears(self) -> int:
        return sum(stack.layers * stack.block_linears for stack in self.stacks)

    @property
    def embedding(self) -> int:
        return self.vocabulary * self.hidden

    @property
    def block_linears(self) -> int:
        return sum(linear.size for linear in self.linears)

    @property
    def block_experts(self) -> int:
        """The parameters of one block's experts and their router."""
        return self.experts.total * self.hidden * (3 * self.experts.inner + 1)

    def count_parameters(self, *, with_head: bool) -> int:
        """All parameters, with or without the output layer for the vocabulary."""
        blocks = self.all_linears + self.layers * self.block_experts
        embeddings = self.embedding * (2 if with_head and not self.is_tied else 1)
        return blocks + embeddings + self.others + self.tower


def read_shape(config: Mapping[str, Any]) -> ModelShape:
    """Raises UnknownModelError unless the family is known and `config` has all its sizes."""
    if config.get("quantization_config"):
        raise UnknownModelError("the base model is already quantized")
    is_narrow = (config.get("dtype") or config.get("torch_dtype")) in ("bfloat16", "float16")
    tower = 0
    if config.get("model_type") == "gemma3":
        tower = _count_tower(_read_part(config, "vision_config"))
        tied = {name: config[name] for name in _TIED if name in config}
        config = {"model_type": "gemma3_text", **_read_part(config, "text_config"), **tied}
    kind = config.get("model_type")
    if not isinstance(kind, str) or kind not in FAMILIES:
        raise UnknownModelError(f"the formula does not know the model_type {kind!r:.50}")
    family = FAMILIES[kind]
    renamed = {name: config[own] for name, own in family.names.items() if own in config}
    fields = {**family.defaults, **config, **renamed}
    _check_usual(fields)
    if family.is_t5 and str(fields.get("feed_forward_proj")).startswith("gated"):
        family = replace(family, layout="flan")
    hidden, heads = _read_size(fields, "hidden_size"), _read_size(fields, "num_attention_heads")
    head = _read_size(fields, "head_dim", hidden // heads)
    queries, keys = heads * head, _read_size(fields, "num_key_value_heads", heads) * head
    context = _read_size(fields, "max_position_embeddings")
    inner, experts = _read_mlp(kind, fields, hidden)
    has_positions = not (family.is_gated or family.is_t5)
    shape = ModelShape(
        family=family,
        vocabulary=_read_size(fields, "vocab_size"),
        context=context,
        layers=_read_size(fields, "num_hidden_layers"),
        hidden=hidden,
        queries=queries,
        keys=keys,
        inner=inner,
        linears=_list_linears(family, hidden, queries, keys, inner),
        experts=experts,
        is_tied=bool(fields.get("tie_word_embeddings")),
        others=has_positions * hidden * (context + hidden * family.is_encoder),
        tower=tower,
        window=_read_window(fields),
        heads=heads,
        stored_bytes=2 if is_narrow else 4,
    )
    return _add_decoder(shape, fields) if family.is_t5 or family.layout == "bart" else shape


def _add_decoder(encoder: ModelShape, fields: Mapping[str, Any]) -> ModelShape:
    if fields.get("is_encoder_decoder") is False:
        raise UnknownModelError("config.json describes only half of an encoder-decoder model")
    if encoder.family.is_t5:
        layers, inner = _read_size(fields, "num_decoder_layers", encoder.layers), encoder.inner
    else:
        layers, inner = _read_size(fields, "decoder_layers"), _read_size(fields, "decoder_ffn_dim")
    family = replace(encoder.family, norms=3)
    own = _list_linears(family, encoder.hidden, encoder.queries, encoder.keys, inner)
    sources = ("cross", "encoder", "encoder", "attention")
    name = "EncDecAttention" if family.is_t5 else "encoder_attn"
    cross = (
        Linear(f"{name}.{one.name}", one.inputs, one.outputs, source)
        for one, source in zip(own, sources, strict=False)
    )
    decoder = replace(encoder, family=family, layers=layers, inner=inner, linears=(*own, *cross))
    return replace(decoder, others=2 * encoder.others, encoder=encoder)


def _check_usual(fields: Mapping[str, Any]) -> None:
    if fields.get("mlp_only_layers") or fields.get("decoder_sparse_step", 1) != 1:
        raise UnknownModelError("only some of the model's layers have experts")
    for name in ("attn_implementation", "_attn_implementation"):
        if fields.get(name) not in (None, "sdpa"):
            raise UnknownModelError(f"config.json sets {name}")
    if fields.get("add_cross_attention"):
        raise UnknownModelError("config.json sets add_cross_attention")


def _read_window(fields: Mapping[str, Any]) -> int:
    is_used = fields.get("sliding_window") and fields.get("use_sliding_window", True)
    return _read_size(fields, "sliding_window") if is_used else 0


def _read_mlp(kind: str, fields: Mapping[str, Any], hidden: int) -> tuple[int, Experts]:
    if kind not in _MIXTURES:
        return _read_size(fields, "intermediate_size", 4 * hidden * (kind == "gpt2")), Experts()
    sizes = ("num_experts", "num_experts_per_tok", _MIXTURES[kind])
    shared = _read_size(fields, "shared_expert_intermediate_size") if kind == "qwen2_moe" else 0
    return shared, Experts(*(_read_size(fields, name) for name in sizes))


def _list_linears(
    family: Family, hidden: int, queries: int, keys: int, inner: int
) -> tuple[Linear, ...]:
    """Layouts differ in their names, and in which layers they fuse into one."""
    attention, output, widening, narrowing = {
        "llama": ("q_proj k_proj v_proj", "o_proj", "gate_proj up_proj", "down_proj"),
        "phi3": ("qkv_proj", "o_proj", "gate_up_proj", "down_proj"),
        "gpt2": ("attn.c_attn", "attn.c_proj", "mlp.c_fc", "mlp.c_proj"),
        "bert": ("query key value", "attention.output.dense", "intermediate.dense", "output.dense"),
        "distilbert": ("q_lin k_lin v_lin", "out_lin", "lin1", "lin2"),
        "t5": ("q k v", "o", "wi", "wo"),
        "flan": ("q k v", "o", "wi_0 wi_1", "wo"),
        "bart": ("q_proj k_proj v_proj", "out_proj", "fc1", "fc2"),
    }[family.layout]
    widths = (queries, keys, keys) if " " in attention else (queries + 2 * keys,)
    pairs = zip(attention.split(), widths, strict=True)
    wide = 2 * inner if family.layout == "phi3" else inner
    linears = (
        *(Linear(name, hidden, width, "block") for name, width in pairs),
        Linear(output, queries, hidden, "attention"),
        *(Linear(name, hidden, wide, "middle") for name in widening.split()),
        Linear(narrowing, inner, hidden, "activation"),
    )
    return tuple(linear for linear in linears if linear.size)


def _count_tower(vision: Mapping[str, Any]) -> int:
    """The parameters in the blocks of Gemma 3's SigLIP encoder."""
    hidden, inner = _read_size(vision, "hidden_size"), _read_size(vision, "intermediate_size")
    return _read_size(vision, "num_hidden_layers") * hidden * (4 * hidden + 2 * inner)


def _read_part(config: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    if not isinstance(part := config.get(name), dict):
        raise UnknownModelError(f"config.json has no {name}")
    return part


def _read_size(fields: Mapping[str, Any], name: str, default: int = 0) -> int:
    value = default if fields.get(name) is None else fields[name]
    if type(value) is not int or not 0 < value < 2**31:
        raise UnknownModelError(f"config.json has no valid {name}")
    return value
