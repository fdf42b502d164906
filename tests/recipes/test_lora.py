"""The recipes adapt layers that can be aggregated and merged, or refuse before they train."""

import pytest
import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM

from fedtrain.contract import BASE_ENV, TASK_ENV, encode_task
from fedtrain.errors import ContractError
from fedtrain.hf import merge
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.training.context import read_context
from fedtrain.recipes.training.experts import has_trained_experts
from fedtrain.recipes.training.lora import add_lora
from tests.support.models.adapters import Training
from tests.support.models.checkpoints import a_multimodal_checkpoint, texts_of
from tests.support.models.language_model import TOKENS, moved
from tests.support.models.quantized import a_quantized_checkpoint
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.sft import a_model

pytestmark = [pytest.mark.thorough, pytest.mark.filterwarnings("ignore::UserWarning")]

ATTENTION = {"q_proj", "k_proj", "v_proj", "o_proj"}
DENSE = {"gate_proj", "up_proj", "down_proj"}
_QWEN = {"num_experts": 4, "num_experts_per_tok": 2, "moe_intermediate_size": 8}
_OTHERS = {"num_local_experts": 4, "num_experts_per_tok": 2}
MIXTURES = {
    "qwen3_moe": _QWEN,
    # Enough layers for PEFT to shorten the list of targets.
    "qwen2_moe": _QWEN | {"shared_expert_intermediate_size": 8, "num_hidden_layers": 3},
    **dict.fromkeys(("mixtral", "gpt_oss", "granitemoe"), _OTHERS),
}


@pytest.fixture
def base(tmp_path, monkeypatch):
    monkeypatch.setenv(BASE_ENV, str(tmp_path / "base"))
    return tmp_path / "base"


@pytest.fixture
def a_training(tmp_path, monkeypatch):
    return lambda **adapters: Training(tmp_path / "training", monkeypatch, adapters)


def save(kind, base):
    if kind == "gemma3":
        return a_multimodal_checkpoint(base)
    options = dict(MIXTURES.get(kind, {}))
    config = a_model(kind, **{k: v for k, v in options.items() if k != "num_hidden_layers"}).config
    if layers := options.get("num_hidden_layers"):
        config.num_hidden_layers, config.layer_types = layers, config.layer_types * layers
    return AutoModelForCausalLM.from_config(config).save_pretrained(base)


def adapt(base, *targets):
    settings = SFTSettings.create(target_modules=targets)
    model = AutoModelForCausalLM.from_pretrained(base)
    return add_lora(model, settings, read_context(), 2, "CAUSAL_LM").eval()


def list_adapted(model):
    return {name.partition(".lora_")[0] for name, _ in model.named_parameters() if "lora_" in name}


def train_and_merge(training, model, base, tmp_path):
    training.begin(model, rank=2, files=texts_of(model, None, tmp_path))
    training.train("north", model, lambda: moved(model), rank=2)
    training.aggregate()
    merged = merge.merge(training.folder, tmp_path / "out", base=str(base))
    opened = AutoModelForCausalLM.from_pretrained(merged)
    torch.testing.assert_close(opened(TOKENS).logits, model(TOKENS).logits, atol=1e-4, rtol=1e-4)


@pytest.mark.release
@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        *((kind, ATTENTION) for kind in ("qwen3_moe", "mixtral", "gpt_oss", "granitemoe")),
        ("qwen2_moe", ATTENTION | DENSE | {"shared_expert_gate"}),
        ("gemma3", ATTENTION | DENSE),
    ],
)
def test_the_default_targets_work_with_product(a_training, base, tmp_path, kind, expected):
    save(kind, base)
    model = adapt(base)
    assert {name.rpartition(".")[2] for name in list_adapted(model)} == expected
    assert not any("vision" in name for name in list_adapted(model))
    train_and_merge(a_training(aggregation="Product"), model, base, tmp_path)


@pytest.mark.parametrize(
    ("kind", "aggregation"),
    [("qwen3_moe", "Factors"), ("gpt_oss", "Factors"), ("mixtral", "FrozenA")],
)
def test_experts_get_an_adapter_if_they_are_named(a_training, base, tmp_path, kind, aggregation):
    save(kind, base)
    model = adapt(base, "q_proj", "experts")
    assert sum(".experts" in name for name in list_adapted(model)) == 2
    train_and_merge(a_training(aggregation=aggregation), model, base, tmp_path)


@pytest.mark.parametrize("kind", MIXTURES)
def test_experts_count_as_trained_unless_the_adapter_leaves_them_out(base, kind):
    save(kind, base)
    assert has_trained_experts(AutoModelForCausalLM.from_pretrained(base))
    assert has_trained_experts(adapt(base, "experts"))
    assert not has_trained_experts(adapt(base))


def test_a_script_may_let_peft_double_the_rank_of_fused_experts(a_training, base, tmp_path):
    save("qwen3_moe", base)
    lora = LoraConfig(r=2, target_modules="all-linear", task_type="CAUSAL_LM")
    model = get_peft_model(AutoModelForCausalLM.from_pretrained(base), lora).eval()
    train_and_merge(a_training(aggregation="Factors"), model, base, tmp_path)


@pytest.mark.parametrize(
    ("kind", "target", "said"),
    [
        ("qwen3_moe", "experts", "Product"),
        ("qwen3_moe", "gate_proj", "name experts"),
        ("llama", "mlp", "linear layers"),
        ("gemma3", "fc1", "for text"),
    ],
)
def test_a_target_that_cannot_work_is_refused(a_training, base, monkeypatch, kind, target, said):
    save(kind, base)
    task = a_training().exchange.init(adapters={"aggregation": "Product", "rank": 2})
    monkeypatch.setenv(TASK_ENV, encode_task(task))
    with pytest.raises(ContractError, match=f"^targetModules: .*{said}") as raised:
        adapt(base, "q_proj", target)
    assert raised.value.reason == "BadParameter"


def test_a_base_model_that_could_not_be_merged_is_refused():
    model = a_model()
    model.config.quantization_config = {"quant_method": "gptq"}
    with pytest.raises(ContractError, match="gptq") as raised:
        add_lora(model, SFTSettings.create(), read_context(), 2, "CAUSAL_LM")
    assert raised.value.reason == "ModelUnsupported"


@pytest.mark.parametrize("method", ["fp8", "mxfp4"])
def test_files_that_are_quantized_otherwise_are_refused_for_nf4(tmp_path, method):
    a_quantized_checkpoint(tmp_path, method)
    with pytest.raises(ContractError, match=f"^recipe.quantization: .*{method}") as raised:
        build_recipe(SFT, tmp_path, rank=2, quantization="NF4")
    assert raised.value.reason == "BadParameter"


@pytest.mark.parametrize("kind", ["qwen2_moe", "gemma3"])
def test_a_training_keeps_the_targets_of_its_initial_model(a_training, base, tmp_path, kind):
    save(kind, base)
    # This is what version 0.2.0 built.
    lora = LoraConfig(r=2, lora_alpha=4, target_modules="all-linear", task_type="CAUSAL_LM")
    earlier = get_peft_model(AutoModelForCausalLM.from_pretrained(base), lora).eval()
    assert list_adapted(adapt(base)) < list_adapted(earlier)
    training = a_training(aggregation="Factors")
    training.begin(earlier, files=texts_of(earlier, None, tmp_path))
    training.train("north", earlier, lambda: moved(earlier))
    training.aggregate()
    training.load(model := adapt(base))
    torch.testing.assert_close(model(TOKENS).logits, earlier(TOKENS).logits)
