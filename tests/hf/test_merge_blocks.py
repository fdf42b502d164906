"""Plain LoRA is merged from the base model's files, with the result that PEFT gives."""

import pytest
import torch
from peft import LoraConfig, get_peft_model
from safetensors.torch import load_file, save_file
from transformers import AutoConfig, AutoModelForCausalLM, BitsAndBytesConfig

from fedtrain.contract import BASE_ENV
from fedtrain.hf import merge, merge_blocks
from tests.support.models.checkpoints import a_checkpoint, train

pytestmark = [pytest.mark.thorough, pytest.mark.filterwarnings("ignore:::bitsandbytes")]

NF4 = {"load_in_4bit": True, "bnb_4bit_quant_type": "nf4"}


@pytest.fixture
def base(tmp_path, monkeypatch):
    """Its matrices have several blocks, and more than one group of scales."""
    monkeypatch.setenv(BASE_ENV, str(tmp_path / "base"))
    monkeypatch.setattr(merge_blocks, "_BLOCK_VALUES", 5000)
    monkeypatch.setattr(merge_blocks, "_SHARD_BYTES", 200_000)
    sizes = {"vocab_size": 11, "hidden_size": 96, "intermediate_size": 256, "num_hidden_layers": 2}
    torch.manual_seed(0)
    config = AutoConfig.for_model("llama", **sizes, num_attention_heads=2, tie_word_embeddings=True)
    return a_checkpoint(tmp_path / "base", AutoModelForCausalLM.from_config(config).bfloat16())


def train_adapter(training, base, tmp_path, quantization=None, change=None, **options):
    loading = {"quantization_config": BitsAndBytesConfig(**quantization)} if quantization else {}
    model = AutoModelForCausalLM.from_pretrained(base, dtype=torch.float32, **loading)
    if change is not None:
        change(model)
    config = LoraConfig(r=3, lora_alpha=5, target_modules="all-linear", **options)
    return train(training, get_peft_model(model, config).eval(), tmp_path)


@pytest.mark.parametrize(
    ("quantization", "options"),
    [
        (None, {}),
        (None, {"use_rslora": True}),
        (NF4, {}),
        (NF4 | {"bnb_4bit_use_double_quant": True}, {}),
    ],
    ids=["plain", "rsLoRA", "NF4", "NF4 with quantized scales"],
)
def test_the_blocks_equal_the_merge_of_peft(
    a_training, tmp_path, base, monkeypatch, quantization, options
):
    folder = train_adapter(a_training(), base, tmp_path, quantization, **options)
    with monkeypatch.context() as patch:
        patch.setattr(merge, "_load", None)  # The whole model is never built.
        blocks = merge.merge(folder, tmp_path / "blocks", "fp32", str(base))
    monkeypatch.setattr(merge, "_merge_files", lambda *_: False)
    whole = merge.merge(folder, tmp_path / "whole", "fp32", str(base))
    found, expected, plain = (
        AutoModelForCausalLM.from_pretrained(one, dtype=torch.float32).state_dict()
        for one in (blocks, whole, base)
    )
    torch.testing.assert_close(found, expected, rtol=1e-6, atol=1e-7)
    name = "model.layers.1.mlp.down_proj.weight"
    assert not torch.allclose(found[name], plain[name], atol=1e-3)
    assert len(list(blocks.glob("*.safetensors"))) > 1
    assert (blocks / "config.json").read_text() == (whole / "config.json").read_text()


def test_other_files_than_those_of_the_training_are_refused(a_training, tmp_path, base):
    folder = train_adapter(a_training(), base, tmp_path)
    tensors = {name: one.clone() for name, one in load_file(base / "model.safetensors").items()}
    tensors["model.norm.weight"][0] += 1
    save_file(tensors, base / "model.safetensors", {"format": "pt"})
    with pytest.raises(ValueError, match="has the digest"):
        merge.merge(folder, tmp_path / "out", "fp32", str(base))
    assert not list((tmp_path / "out").rglob("*.safetensors"))


def test_a_base_that_the_script_has_changed_is_refused(a_training, tmp_path, base, monkeypatch):
    def change(model):
        model.model.layers[0].mlp.up_proj.weight.data.mul_(2)

    folder = train_adapter(a_training(), base, tmp_path, change=change)
    monkeypatch.setattr(merge, "_load", None)
    with pytest.raises(ValueError, match=r"up_proj.*differs from the tensor"):
        merge.merge(folder, tmp_path / "out", "fp32", str(base))
