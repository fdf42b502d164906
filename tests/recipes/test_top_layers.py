"""With loraLayers, only the top layers get an adapter, and the backward pass ends below them."""

import re

import pytest
import torch
import transformers

from fedtrain.contract import BASE_ENV
from fedtrain.errors import ContractError
from fedtrain.hf import merge
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.text_classification.recipe import TextClassification
from fedtrain.recipes.token_classification.recipe import TokenClassification
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.lora import add_lora
from tests.support.models.adapters import Training
from tests.support.models.checkpoints import texts_of
from tests.support.models.language_model import TOKENS, moved
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.sft import SIZES, a_tokenizer

pytestmark = [pytest.mark.thorough, pytest.mark.filterwarnings("ignore::UserWarning")]

T5 = {"d_ff": 16, "d_kv": 8, "num_decoder_layers": 2, "decoder_start_token_id": 0}


def a_deep_model(kind="llama", **options):
    options |= SIZES | {"num_hidden_layers": 4} | (T5 if kind == "t5" else {})
    task = {"t5": "Seq2SeqLM", "bert": "MaskedLM"}.get(kind, "CausalLM")
    config = transformers.AutoConfig.for_model(kind, **options)
    return getattr(transformers, f"AutoModelFor{task}").from_config(config)


def load(folder, recipe, kind, layers, **parameters):
    a_deep_model(kind).save_pretrained(folder)
    a_tokenizer().save_pretrained(folder)
    labels = [] if recipe is SFT else ['--labels=["a","b"]']
    words = f"--lora-layers={layers}", *labels
    return build_recipe(recipe, folder, *words, rank=2, **parameters).model


def name_layer(module):
    """Such as `3`, or `decoder 1` in T5."""
    found = re.search(r"(?:(\w+coder)\.block)?\.(\d+)\.", module)
    return found and " ".join(filter(None, found.groups()))


def list_reached(model):
    """The layers with an output that the backward pass has to go through."""
    reached = set()
    for name, module in model.named_modules():

        def note(_, __, output, name=name):
            if getattr(output, "requires_grad", False):
                reached.add(name_layer(name))

        module.register_forward_hook(note)
    more = {"decoder_input_ids": TOKENS} if model.config.is_encoder_decoder else {}
    model.train()(input_ids=TOKENS, use_cache=False, **more).logits.sum().backward()
    assert all(one.grad is not None for one in model.parameters() if one.requires_grad)
    return reached - {None}


@pytest.mark.parametrize("checkpointing", [False, True])
@pytest.mark.parametrize(
    ("recipe", "kind", "expected"),
    [
        (SFT, "llama", {"2", "3"}),
        (SFT, "gpt2", {"3"}),
        (SFT, "t5", {"decoder 1"}),
        (TextClassification, "bert", {"2", "3"}),
        (TokenClassification, "bert", {"3"}),
    ],
)
def test_only_the_top_layers_learn(tmp_path, recipe, kind, expected, checkpointing):
    model = load(tmp_path, recipe, kind, len(expected), gradientCheckpointing=checkpointing)
    assert {name_layer(name) for name in model.state_dict() if "lora_" in name} == expected
    assert list_reached(model) == expected


@pytest.mark.parametrize("expected", [{"decoder 1"}, {"decoder 1", "decoder 0", "encoder 3"}])
def test_an_encoder_counts_as_below_its_decoder(expected):
    settings = SFTSettings.create(lora_layers=len(expected))
    model = add_lora(a_deep_model("t5"), settings, TaskContext(), 2, "SEQ_2_SEQ_LM")
    assert {name_layer(name) for name in model.state_dict() if "lora_" in name} == expected
    assert list_reached(model) == expected


def test_a_trained_stop_token_does_not_reach_the_layers_below():
    model, settings = a_deep_model(tie_word_embeddings=True), SFTSettings.create(lora_layers=1)
    rows = {"model.embed_tokens": [2]}
    model = add_lora(model, settings, TaskContext(), 2, "CAUSAL_LM", trainable_token_indices=rows)
    assert list_reached(model) == {"3"}


@pytest.mark.parametrize(("targets", "modules"), [([], 21), (["q_proj", "lm_head"], 4)])
def test_the_export_is_the_trained_model(tmp_path, monkeypatch, targets, modules):
    monkeypatch.setenv(BASE_ENV, str(base := tmp_path / "base"))
    model = load(base, SFT, "llama", 3, targetModules=targets).eval()
    assert sum("lora_A" in name for name in model.state_dict()) == modules
    training = Training(tmp_path / "training", monkeypatch, {"aggregation": "Product"})
    training.begin(model, rank=2, files=texts_of(model, None, tmp_path))
    training.train("north", model, lambda: moved(model), rank=2)
    training.aggregate()
    merged = merge.merge(training.folder, tmp_path / "out", base=str(base))
    opened = transformers.AutoModelForCausalLM.from_pretrained(merged)
    torch.testing.assert_close(opened(TOKENS).logits, model(TOKENS).logits, atol=1e-4, rtol=1e-4)


def test_a_model_with_fewer_layers_is_adapted_in_all(tmp_path):
    def list_trained(layers):
        model = load(tmp_path / str(layers), SFT, "llama", layers)
        return {name for name, one in model.named_parameters() if one.requires_grad}

    assert list_trained(10) == list_trained(4) > list_trained(3)


def test_layers_that_are_not_at_the_top_are_refused(tmp_path):
    with pytest.raises(ContractError, match="embed_tokens") as raised:
        load(tmp_path, SFT, "llama", 1, targetModules=["q_proj", "embed_tokens"])
    assert raised.value.reason == "BadParameter"
