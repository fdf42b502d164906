"""The trainings that the benchmark measures: a model's `config.json`, and a recipe's fields."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from fedoperator.api.training import TrainingSpec
from fedoperator.forecast import gpu_fit, gpu_memory, model_shape


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A participant that trains on `records` records of `tokens` tokens per GPU and step.

    Attributes:
        recipe: the fields of `spec.recipe` that are not left at their defaults.
        card: the memory of each GPU, in MiB.
        limit, torchtune: the peak that fedtrain must stay within, and torchtune's, in GiB.
    """

    title: str
    config: Mapping[str, Any]
    recipe: Mapping[str, Any] = field(default_factory=dict)
    lora: bool = True
    rank: int = 8
    gpus: int = 1
    records: int = 2
    tokens: int = 2000
    card: int = 81_000
    limit: float | None = None
    torchtune: float | None = None

    def with_layers(self, layers: int) -> Row:
        """A quicker variant, to which the figures for the whole model do not apply."""
        config = {**self.config, "num_hidden_layers": layers}
        return replace(self, config=config, limit=None, torchtune=None)

    def estimate_peak(self) -> int:
        """The bytes of tensors according to `fedtrain plan`."""
        setup = self.plan_keeping() or self._describe_setup()
        return gpu_memory.estimate_peak(model_shape.read_shape(self.config), setup)

    def plan_keeping(self) -> gpu_memory.Setup | None:
        """The pass whose activations `fedtrain plan` expects to be kept on this card, if any."""
        model = model_shape.read_shape(self.config)
        return gpu_memory.plan_keeping(model, self._describe_setup(), self.card * 2**20)

    def _describe_setup(self) -> gpu_memory.Setup:
        spec = self.build_spec()
        return gpu_fit.describe_setup(spec, spec.participants[0])

    def build_spec(self) -> TrainingSpec:
        recipe = {"name": "SFT", "data": {"files": ["train.jsonl"]}, "steps": 2}
        return TrainingSpec.model_validate(
            {
                "rounds": 1,
                "model": {"base": {"claimName": "base"}},
                "recipe": {**recipe, "batchSize": self.records * self.gpus, **self.recipe},
                "adapters": {"rank": self.rank} if self.lora else None,
                "trainer": {"image": "x", "resources": {"limits": {"nvidia.com/gpu": self.gpus}}},
                "participants": [{"name": "north", "data": {"claimName": "north"}}],
                "exchange": {"size": "1Ti"},
            }
        )


def describe_model(
    kind: str, vocabulary: int, hidden: int, inner: int, layers: int, heads: int, **more: Any
) -> dict[str, Any]:
    return {
        "model_type": kind,
        "vocab_size": vocabulary,
        "hidden_size": hidden,
        "intermediate_size": inner,
        "num_hidden_layers": layers,
        "num_attention_heads": heads,
        "max_position_embeddings": 32768,
        **more,
    }


_GROUPED: dict[str, Any] = {"num_key_value_heads": 8, "tie_word_embeddings": False}
QWEN3_8B = describe_model("qwen3", 151936, 4096, 12288, 36, 32, head_dim=128, **_GROUPED)
LLAMA_8B = describe_model("llama", 128256, 4096, 14336, 32, 32, **_GROUPED)
LLAMA_70B = describe_model("llama", 128256, 8192, 28672, 80, 64, **_GROUPED)
QWEN3_06B = describe_model(
    "qwen3",
    151936,
    1024,
    3072,
    28,
    16,
    head_dim=128,
    num_key_value_heads=8,
    tie_word_embeddings=True,
)
BERT_LARGE = describe_model("bert", 30522, 1024, 4096, 24, 16, max_position_embeddings=512)

_TWO_RECORDS = {"maxLength": 2048, "microBatchSize": 2, "gradientCheckpointing": True}
ROWS = {
    # These two are jobs from docs/how-to/large-models.md, with the longest records. Their
    # cards are those of `plan`, less a GiB for CUDA and another for NCCL.
    "qlora-8b": Row(
        title="The manifest for QLoRA of 8B, 16 GB card",
        config=LLAMA_8B,
        recipe={
            "data": {"files": ["*.jsonl"], "holdOut": 0.05},
            "maxLength": 2048,
            "quantization": "NF4",
        },
        rank=16,
        records=16,
        tokens=2048,
        card=14_336,  # some cards that are sold as 16 GB have only 15 GiB
    ),
    "lora-70b": Row(
        title="The manifest for LoRA of 70B, eight 40 GB cards",
        config=LLAMA_70B,
        recipe={"data": {"files": ["*.jsonl"]}, "maxLength": 2048, "fsdp": True},
        rank=16,
        gpus=8,
        records=4,
        tokens=2048,
        card=38_912,
    ),
    "qwen-4bit": Row(
        title="Qwen3-8B, 4 bits",
        config=QWEN3_8B,
        recipe={**_TWO_RECORDS, "quantization": "NF4"},
        limit=9,
        torchtune=7.4,
    ),
    "llama-lora": Row(
        title="Llama 8B, LoRA", config=LLAMA_8B, recipe=_TWO_RECORDS, limit=20, torchtune=16.2
    ),
    "llama-70b": Row(
        title="Llama 70B, LoRA, `fsdp` on 8",
        config=LLAMA_70B,
        recipe={**_TWO_RECORDS, "fsdp": True},
        gpus=8,
        limit=32,
        torchtune=27.6,
    ),
    "qwen-24gb": Row(
        title="Qwen3-8B, 4 bits, 8 records, default settings, 24 GB card",
        config=QWEN3_8B,
        recipe={"maxLength": 2048, "quantization": "NF4"},
        records=8,
        card=22_500,  # what CUDA leaves of the smallest cards that are sold as 24 GB
    ),
    "llama-80gb": Row(
        title="Llama 8B, LoRA, default settings",
        config=LLAMA_8B,
        recipe={"maxLength": 2048},
    ),
    "llama-all": Row(
        title="Llama 8B, all weights, `fsdp` on 8",
        config=LLAMA_8B,
        recipe={**_TWO_RECORDS, "fsdp": True},
        lora=False,
        gpus=8,
    ),
    "small-long": Row(
        title="Qwen3-0.6B, LoRA, one record of 8,000 tokens, `keepActivations`",
        config=QWEN3_06B,
        recipe={"maxLength": 8192, "microBatchSize": 1, "keepActivations": True},
        records=1,
        tokens=8000,
    ),
    "encoder": Row(
        title="BERT large, classification, all weights, 32 records of 500 tokens",
        config=BERT_LARGE,
        recipe={"name": "TextClassification", "labels": ["w3", "w4"], "microBatchSize": 32},
        lora=False,
        records=32,
        tokens=500,
    ),
}
