"""Language models that Opacus' hooks cannot follow train with `microbatch=1`, and without it the
refusal names that remedy. The models are tiny, but have the real architectures.
"""

import pytest
import torch
from torch import nn

from fedtrain.errors import ContractError
from fedtrain.privacy.mutation_check import MutationCheck
from fedtrain.privacy.patients import Patients

pytestmark = [
    pytest.mark.release,  # Transformers takes long to import
    pytest.mark.filterwarnings("ignore:`.*gradient_checkpointing.*` is deprecated"),
]

BATCH, DRAWN = 20, [0, 1, 2]
TEXTS = torch.randint(2, 20, (120, 7), generator=torch.Generator().manual_seed(0))
SIZES = {"vocab_size": 20, "hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
EXPERTS = {
    "num_key_value_heads": 2,
    "num_experts": 4,
    "num_experts_per_tok": 2,
    "moe_intermediate_size": 8,
    "shared_expert_intermediate_size": 8,
}
FAMILIES = {
    "llama": {"intermediate_size": 16},
    "gpt2": {"bos_token_id": 0, "eos_token_id": 0},
    "bert": {"intermediate_size": 16},
    "opt": {"ffn_dim": 16, "word_embed_proj_dim": 16, "dropout": 0.0},
    "qwen2_moe": {"intermediate_size": 16, **EXPERTS},
}
CASES = {
    # name: (family, LoRA's settings or None for all weights, gradient checkpointing)
    "checkpointing": ("llama", {"target_modules": ["q_proj"]}, True),
    "DoRA": ("llama", {"target_modules": ["q_proj"], "use_dora": True}, False),
    "LoRA on embeddings": ("llama", {"target_modules": ["embed_tokens"]}, False),
    "LoRA on OPT": ("opt", {"target_modules": ["q_proj", "fc1"]}, False),
    "LoRA on Qwen2-MoE": ("qwen2_moe", {"target_modules": "all-linear"}, False),
    "GPT-2": ("gpt2", None, False),
    "BERT": ("bert", None, False),
    "OPT": ("opt", None, False),
    "Qwen2-MoE": ("qwen2_moe", None, False),
}


def make_model(name):
    import peft
    import transformers

    family, lora, checkpointing = CASES[name]
    torch.manual_seed(0)
    config = transformers.AutoConfig.for_model(family, **SIZES, **FAMILIES[family], use_cache=False)
    auto = "AutoModelForMaskedLM" if family == "bert" else "AutoModelForCausalLM"
    model = getattr(transformers, auto).from_config(config, attn_implementation="eager")
    if checkpointing:
        model.gradient_checkpointing_enable()
    if lora is not None:
        model = peft.get_peft_model(model, peft.LoraConfig(r=2, lora_alpha=400, **lora))
    for layer in model.modules():
        if isinstance(layer, nn.Dropout):
            layer.p = 0.0
    return model.train()


def loss_of(model, texts):
    """The mean of one loss per record, so that a refusal can only be about the model."""
    return nn.functional.cross_entropy(model(input_ids=texts).logits.transpose(1, 2), texts)


def take_a_step(hospital, monkeypatch, microbatch):
    """The sum of clipped gradients that a private step without noise gives the optimizer."""
    monkeypatch.setattr(Patients, "draw", lambda self, rate: torch.tensor(DRAWN))
    monkeypatch.setattr(torch.Tensor, "normal_", lambda self, **_: self.zero_())
    trained = [p for p in hospital.model.parameters() if p.requires_grad]
    for rnd in hospital.enter():
        given = {"patients": None, "batch": BATCH, "steps": 2, "microbatch": microbatch}
        sgd = torch.optim.SGD(trained, lr=0.0)
        net, optimizer, loader = rnd.private(hospital.model, sgd, TEXTS, **given)
        for texts in loader:
            optimizer.zero_grad()
            loss_of(net, texts).backward()
            optimizer.step()
        rnd.submit(samples=len(TEXTS))
    return BATCH * torch.cat([p.grad.flatten() for p in trained])


@pytest.mark.parametrize("name", CASES)
def test_a_pass_for_each_patient_gives_the_clipped_sum(hospital_with, monkeypatch, name):
    model, wanted = make_model(name), 0
    trained = [p for p in model.parameters() if p.requires_grad]
    for text in TEXTS[DRAWN]:
        parts = torch.autograd.grad(loss_of(model, text[None]), trained, materialize_grads=True)
        gradient = torch.cat([part.flatten() for part in parts])
        wanted += gradient / max(1.0, float(gradient.norm()))
    assert wanted.norm() > 0.01
    torch.testing.assert_close(take_a_step(hospital_with(model), monkeypatch, 1), wanted)


@pytest.mark.parametrize("name", CASES)
def test_larger_batches_are_refused_with_the_remedy(hospital_with, monkeypatch, name):
    hospital = hospital_with(make_model(name))
    with pytest.raises(ContractError, match="pass microbatch=1"):
        take_a_step(hospital, monkeypatch, None)
    assert hospital.sent() == []


def test_a_change_of_frozen_experts_below_lora_is_noticed():
    model = make_model("LoRA on Qwen2-MoE")
    untouched = MutationCheck(model, dict)
    loss_of(model, TEXTS[:1])
    assert untouched.find_changed() is None
    name, experts = next(one for one in model.named_parameters() if one[0].endswith("gate_up_proj"))
    experts.data[1, 2, 3] += 0.001
    assert untouched.find_changed() == name
