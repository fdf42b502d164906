"""Plain LoRA is merged from the base model's files, with the result that PEFT gives."""

import json

import pytest
import torch
from peft import LoraConfig, get_peft_model
from safetensors.torch import load_file, save_file
from transformers import AutoConfig, AutoModelForCausalLM, BitsAndBytesConfig

from fedtrain.common.sizes import format_bytes
from fedtrain.contract import BASE_ENV
from fedtrain.hf import merge, merge_blocks
from fedtrain.hf.merge_method import choose_method
from fedtrain.output import merge_check
from tests.support.models.checkpoints import a_checkpoint, adapt, train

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
    monkeypatch.setattr(merge, "_find_weights", lambda *_: None)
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


def a_base_with_head(tmp_path, monkeypatch, head):
    """A checkpoint whose embeddings have several blocks. `head` says what its output layer is."""
    monkeypatch.setenv(BASE_ENV, str(tmp_path / "base"))
    monkeypatch.setattr(merge_blocks, "_BLOCK_VALUES", 64)
    sizes = {"vocab_size": 11, "hidden_size": 16, "intermediate_size": 24, "num_hidden_layers": 1}
    sizes |= {"num_attention_heads": 2, "tie_word_embeddings": head.startswith("tied")}
    model = AutoModelForCausalLM.from_config(AutoConfig.for_model("llama", **sizes))
    base = a_checkpoint(tmp_path / "base", model)
    if head in ("tied and stored", "a copy"):
        tensors = {name: one.clone() for name, one in model.state_dict().items()}
        tensors["lm_head.weight"] = tensors["model.embed_tokens.weight"].clone()
        save_file(tensors, base / "model.safetensors", {"format": "pt"})
    return base


@pytest.mark.parametrize(
    ("head", "rows"),
    [
        ("tied", [10, 3, 4]),
        ("tied and stored", {"model.embed_tokens": [10, 3, 4]}),
        ("untied", {"lm_head": [10, 3, 4]}),
        ("untied", {"embed_tokens": [0], "lm_head": [5, 1]}),
        ("a copy", [10, 3, 4]),
    ],
)
def test_trained_token_rows_are_merged_in_blocks(a_training, tmp_path, monkeypatch, head, rows):
    base = a_base_with_head(tmp_path, monkeypatch, head)
    folder = train(a_training(), model := adapt(base, trainable_token_indices=rows), tmp_path)
    monkeypatch.setattr(merge, "_load", None)
    out = merge.merge(folder, tmp_path / "out", "fp32", str(base))
    expected = model.merge_and_unload().state_dict()
    found, plain = (AutoModelForCausalLM.from_pretrained(one).state_dict() for one in (out, base))
    torch.testing.assert_close(found, expected, rtol=1e-6, atol=1e-7)
    changed = "model.embed_tokens.weight" if head == "a copy" else "lm_head.weight"
    assert not torch.allclose(found[changed], plain[changed], atol=1e-3)


@pytest.mark.parametrize("rows", [{"lm_head": [3]}, {"embed_tokens": [3], "lm_head": [4]}])
def test_rows_that_tied_layers_do_not_share_need_the_whole_model(
    a_training, tmp_path, monkeypatch, rows
):
    base = a_base_with_head(tmp_path, monkeypatch, "tied and stored")
    folder = train(a_training(), adapt(base, trainable_token_indices=rows), tmp_path)
    assert "not share its trained rows" in choose_method(folder, base).reason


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


def a_mixture(tmp_path, monkeypatch, kind):
    """A checkpoint with a tensor for each expert, as the published ones have."""
    monkeypatch.setenv(BASE_ENV, str(tmp_path / "base"))
    sizes = {"vocab_size": 11, "hidden_size": 16, "intermediate_size": 24, "num_hidden_layers": 1}
    sizes |= {"num_attention_heads": 2, "num_key_value_heads": 2, "num_experts_per_tok": 2}
    sizes |= {"num_local_experts": 12, "moe_intermediate_size": 24}
    if kind == "deepseek_v3":
        sizes |= {"first_k_dense_replace": 0, "n_group": 1, "topk_group": 1, "q_lora_rank": None}
    model = AutoModelForCausalLM.from_config(AutoConfig.for_model(kind, **sizes))
    base = a_checkpoint(tmp_path / "base", model)
    assert any(".experts.11." in name for name in load_file(base / "model.safetensors"))
    return base


@pytest.mark.parametrize("kind", ["qwen3_moe", "mixtral", "deepseek_v3"])
def test_a_mixture_of_experts_is_merged_in_blocks(a_training, tmp_path, monkeypatch, capsys, kind):
    base = a_mixture(tmp_path, monkeypatch, kind)
    folder = train(a_training(), model := adapt(base), tmp_path)
    monkeypatch.setattr(merge, "_load", None)
    out = merge.merge(folder, tmp_path / "out", "fp32", str(base))
    found = AutoModelForCausalLM.from_pretrained(out).state_dict()
    torch.testing.assert_close(found, model.merge_and_unload().state_dict(), rtol=1e-6, atol=1e-7)
    assert "whole model" not in capsys.readouterr().err


def test_an_expert_that_the_script_has_changed_is_refused(a_training, tmp_path, monkeypatch):
    model = adapt(base := a_mixture(tmp_path, monkeypatch, "qwen3_moe"))
    model.get_base_model().model.layers[0].mlp.experts.gate_up_proj.data[5].mul_(2)
    folder = train(a_training(), model, tmp_path)
    monkeypatch.setattr(merge, "_load", None)
    with pytest.raises(ValueError, match=r"gate_up_proj.*differs from the tensor"):
        merge.merge(folder, tmp_path / "out", "fp32", str(base))


@pytest.mark.parametrize("cause", ["use_dora", "another class"])
def test_a_merge_of_the_whole_model_first_says_why_and_agrees_with_its_check(
    a_training, tmp_path, base, monkeypatch, capsys, cause
):
    model = adapt(base, use_dora=cause == "use_dora")
    if cause == "another class":
        config = json.loads((base / "config.json").read_text())
        (base / "config.json").write_text(json.dumps(config | {"architectures": ["LlamaModel"]}))
    folder = train(a_training(), model, tmp_path)
    monkeypatch.setattr(merge_check, "read_memory_limit", lambda: 0)
    monkeypatch.setattr(merge_check, "_measure_libraries", lambda: 0)
    needed, _ = merge_check.find_shortage(folder, base)
    assert needed == 4 * AutoModelForCausalLM.from_pretrained(base).num_parameters()
    monkeypatch.setattr(merge, "_load", None)
    with pytest.raises(TypeError, match="not callable"):
        merge.merge(folder, tmp_path / "out", "fp32", str(base))
    (line,) = (line for line in capsys.readouterr().err.splitlines() if "whole model" in line)
    assert cause in line
    assert f"about {format_bytes(needed)} of memory" in line


@pytest.mark.parametrize(
    ("key", "tensor"),
    [
        ("mtp_num_hidden_layers", "mtp.fc.weight"),
        ("num_nextn_predict_layers", "model.layers.2.eh_proj.weight"),
    ],
)
@pytest.mark.parametrize("is_whole", [False, True])
def test_a_merged_config_announces_prediction_layers_only_if_the_files_have_them(
    a_training, tmp_path, base, key, tensor, is_whole
):
    tensors = {name: one.clone() for name, one in load_file(base / "model.safetensors").items()}
    save_file(tensors | {tensor: torch.ones(2, 2)}, base / "model.safetensors", {"format": "pt"})
    config = json.loads((base / "config.json").read_text())
    (base / "config.json").write_text(json.dumps(config | {key: 1}))
    folder = train(a_training(), adapt(base, use_dora=is_whole), tmp_path)
    out = merge.merge(folder, tmp_path / "out", "fp32", str(base))
    has_tensor = any(tensor in load_file(file) for file in out.glob("*.safetensors"))
    assert json.loads((out / "config.json").read_text())[key] == has_tensor == (not is_whole)
