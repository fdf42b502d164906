"""`fedtrain export --merge` writes a whole model that computes what the adapter did."""

import json
import logging
import shutil
import subprocess
import sys

import pytest
import torch

from fedoperator.cli import main
from fedtrain.contract import BASE_ENV
from fedtrain.files.adapter_config import BASE_CONFIG_FILE, MERGEABLE_QUANTIZATIONS
from tests.support.models.checkpoints import (
    a_checkpoint,
    a_tokenizer,
    adapt,
    an_encoder,
    texts_of,
    train,
)
from tests.support.models.language_model import TOKENS, a_language_model
from tests.support.models.quantized import a_quantized_checkpoint

pytestmark = pytest.mark.thorough

OPEN = """
import sys, torch
from transformers import AutoModelForCausalLM

model = AutoModelForCausalLM.from_pretrained(sys.argv[1])
print(model(torch.tensor([[1, 2, 3, 4]])).logits.tolist())
"""


@pytest.fixture
def mount(tmp_path, monkeypatch):
    monkeypatch.setenv(BASE_ENV, str(tmp_path / "mount"))
    return a_checkpoint(tmp_path / "mount")


def merge(folder, out, base, dtype="fp32"):
    from fedtrain.hf import merge

    return merge.merge(folder, out, dtype, base and str(base))


@pytest.mark.release
def test_the_command_writes_a_model_that_a_new_process_opens(a_training, tmp_path, mount):
    model, out = adapt(mount), tmp_path / "out"
    folder = train(a_training(), model, tmp_path)
    assert main.main(["export", str(folder), str(out), "--merge", "--base", str(mount)]) == 0
    printed = subprocess.check_output([sys.executable, "-c", OPEN, out], timeout=300)
    torch.testing.assert_close(torch.tensor(json.loads(printed)), model(TOKENS).logits)
    assert (out / "README.md").exists()


def test_a_merged_model_passes_its_history_to_an_adapter_on_top_of_it(tmp_path, mount, monkeypatch):
    from fedtrain.files.model_history import find_history
    from tests.support.models.adapters import Training

    base, digests = mount, []
    for name in ("first", "second"):
        monkeypatch.setenv(BASE_ENV, str(base))
        folder = train(Training(tmp_path / name, monkeypatch), adapt(base), tmp_path)
        digests.append(json.loads((folder / "manifest.json").read_text())["digest"])
        base = merge(folder, tmp_path / f"{name}-merged", base, "bf16")
    assert [record.digest for record in find_history(base)] == digests
    assert [record.digest for record in find_history(folder)] == digests


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"modules_to_save": ["lm_head"]},
        {"modules_to_save": ["embed_tokens"], "ensure_weight_tying": True},
        {"target_modules": ["lm_head"]},
        {"target_modules": ["lm_head", "embed_tokens"]},
        {"trainable_token_indices": [2]},
    ],
    ids=["lora", "an untied head", "tied embeddings", "a tied head", "both tied layers", "a row"],
)
@pytest.mark.filterwarnings("ignore:.*tie:UserWarning")
def test_a_merged_model_has_the_trained_logits_and_texts(a_training, tmp_path, mount, options):
    from transformers import AutoModelForCausalLM, AutoTokenizer

    model, tokenizer = adapt(mount, **options), a_tokenizer()
    tokenizer.chat_template, model.generation_config.eos_token_id = "{{ messages }}", 9
    folder = train(a_training(), model, tmp_path, tokenizer)
    out = merge(folder, tmp_path / "out", shutil.copytree(mount, tmp_path / "copy"))
    opened = AutoModelForCausalLM.from_pretrained(out)
    torch.testing.assert_close(opened(TOKENS).logits, model(TOKENS).logits)
    assert not torch.allclose(opened(TOKENS).logits, a_language_model()(TOKENS).logits, atol=1e-4)
    assert not list(out.glob("adapter_*"))
    assert opened.generation_config.eos_token_id == 9
    assert AutoTokenizer.from_pretrained(out).chat_template == "{{ messages }}"
    narrow = merge(folder, tmp_path / "narrow", mount, "bf16")
    assert AutoModelForCausalLM.from_pretrained(narrow).dtype == torch.bfloat16


@pytest.mark.parametrize(
    ("kind", "bits"),
    [("gpt2", 4), *(pytest.param("llama", bits, marks=pytest.mark.release) for bits in (4, 8))],
)
@pytest.mark.filterwarnings("ignore")  # bitsandbytes warns about its CPU kernels
def test_an_adapter_is_merged_into_the_quantized_weights_that_it_was_trained_on(
    a_training, tmp_path, mount, kind, bits
):
    from peft import LoraConfig, get_peft_model
    from transformers import AutoConfig, AutoModelForCausalLM, BitsAndBytesConfig

    sizes = {"vocab_size": 11, "hidden_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2}
    sizes |= {"intermediate_size": 64} if kind == "llama" else {}
    torch.manual_seed(0)
    config = AutoConfig.for_model(kind, **sizes, initializer_range=0.2)
    AutoModelForCausalLM.from_config(config).save_pretrained(mount)
    quantization = BitsAndBytesConfig(**{f"load_in_{bits}bit": True})
    base = AutoModelForCausalLM.from_pretrained(mount, quantization_config=quantization)
    for layer in base.modules():
        layer.support_avx512bf16_for_cpu = False  # that kernel would round to bfloat16
    model = get_peft_model(base, LoraConfig(r=2, target_modules="all-linear")).eval()
    out = merge(train(a_training(), model, tmp_path), tmp_path / "out", mount)
    found, expected = AutoModelForCausalLM.from_pretrained(out)(TOKENS), model(TOKENS)
    # With 8 bits, the training also rounded the activations.
    tolerance = 1e-4 if bits == 4 else 5e-2
    assert found.logits.dist(expected.logits) < tolerance * expected.logits.norm()


@pytest.mark.parametrize("method", MERGEABLE_QUANTIZATIONS)
@pytest.mark.filterwarnings("ignore")  # bitsandbytes warns about its CPU kernels
def test_an_adapter_is_merged_into_a_base_model_with_quantized_files(
    a_training, tmp_path, mount, method
):
    from transformers import AutoModelForCausalLM

    a_quantized_checkpoint(mount, method)
    model = adapt(mount)
    for layer in model.modules():
        layer.support_avx512bf16_for_cpu = False
    out = merge(train(a_training(), model, tmp_path), tmp_path / "out", mount)
    assert "quantization_config" not in json.loads((out / "config.json").read_text())
    found, expected = AutoModelForCausalLM.from_pretrained(out)(TOKENS), model(TOKENS)
    assert found.logits.dist(expected.logits) < 1e-4 * expected.logits.norm()


@pytest.mark.parametrize(("method", "is_refused"), [("mxfp4", True), ("fp8", False)])
@pytest.mark.filterwarnings("ignore")
def test_an_older_transformers_is_refused_only_for_the_merge_that_it_gets_wrong(
    a_training, tmp_path, mount, monkeypatch, capsys, method, is_refused
):
    from fedtrain.hf import merge

    a_quantized_checkpoint(mount, method)
    folder, out = train(a_training(), adapt(mount), tmp_path), tmp_path / "out"
    monkeypatch.setattr(sys.modules["transformers"], "__version__", "5.19.0")
    assert merge.main([str(folder), str(out), f"--base={mount}"]) == is_refused
    assert ("MXFP4" in capsys.readouterr().err, out.exists()) == (is_refused, not is_refused)


@pytest.mark.parametrize(
    ("method", "said"), [("gptq", "gptq"), ("bitsandbytes", "needs bitsandbytes")]
)
def test_a_quantization_that_cannot_be_repeated_is_refused(
    a_training, tmp_path, mount, monkeypatch, method, said
):
    training, model = a_training(), adapt(mount)
    texts = texts_of(model, None, tmp_path)
    config = json.loads(texts[BASE_CONFIG_FILE]) | {"quantization_config": {"quant_method": method}}
    training.begin(model, files=texts | {BASE_CONFIG_FILE: json.dumps(config)})
    monkeypatch.setitem(sys.modules, "bitsandbytes", None)
    with pytest.raises(ValueError, match=said):
        merge(training.folder, tmp_path / "out", mount)


def test_a_merged_classifier_keeps_its_new_head_and_labels(
    a_training, tmp_path, monkeypatch, caplog
):
    from peft import LoraConfig, get_peft_model
    from transformers import AutoModelForSequenceClassification as Classifier

    labels = {0: "heart", 1: "lung", 2: "skin"}
    base = Classifier.from_pretrained(a_checkpoint(tmp_path / "b", an_encoder()), id2label=labels)
    model = get_peft_model(base, LoraConfig(r=2, task_type="SEQ_CLS")).eval()
    folder = train(a_training(), model, tmp_path)
    monkeypatch.setattr(logging.getLogger("transformers"), "propagate", True)
    caplog.clear()
    out = merge(folder, tmp_path / "out", None)
    assert "newly initialized" not in caplog.text
    opened = Classifier.from_pretrained(out)
    torch.testing.assert_close(opened(TOKENS).logits, model(TOKENS).logits)
    assert opened.config.id2label == labels


def test_a_merge_needs_the_base_model_of_the_training(a_training, tmp_path, mount):
    folder = train(a_training(), adapt(mount), tmp_path)
    other = a_checkpoint(tmp_path / "other", a_language_model(seed=1))
    for base, named in ((None, "--base"), (other, "other")):
        with pytest.raises(ValueError, match=named):
            merge(folder, tmp_path / "out", base)
    assert not (tmp_path / "out").exists()
    with pytest.raises(ValueError, match="exists already"):
        merge(folder, mount, mount)
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "adapter_config.json").write_text("{}")
    with pytest.raises(ValueError, match="adapter_config"):
        merge(folder, tmp_path / "out", mount)


def test_a_merge_is_refused_if_the_script_changed_the_base_model(a_training, tmp_path, mount):
    model = adapt(mount)
    with torch.no_grad():  # as if the script had merged an earlier adapter
        model.get_base_model().model.layers[0].self_attn.v_proj.weight.mul_(1.05)
    folder = train(a_training(), model, tmp_path)
    with pytest.raises(ValueError, match="v_proj"):
        merge(folder, tmp_path / "out", mount)


def test_a_copy_of_a_fetched_base_model_may_have_other_files(a_training, tmp_path, mount):
    folder = train(a_training(), adapt(mount), tmp_path)
    (mount / "README.md").write_text("#")
    assert (merge(folder, tmp_path / "out", mount) / "model.safetensors").exists()


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_a_merge_that_changes_the_outputs_is_refused(a_training, tmp_path, mount):
    from peft import LoraConfig, get_peft_model
    from transformers import T5Config, T5ForConditionalGeneration

    config = T5Config(vocab_size=11, d_model=8, d_kv=4, d_ff=8, num_layers=1, num_heads=2)
    T5ForConditionalGeneration(config).save_pretrained(mount)
    lora = LoraConfig(r=2, target_modules=["decoder.embed_tokens"])  # which the encoder shares
    model = get_peft_model(T5ForConditionalGeneration.from_pretrained(mount), lora).eval()
    with pytest.raises(ValueError, match="shares its weight"):
        merge(train(a_training(), model, tmp_path), tmp_path / "out", mount)


def test_a_model_without_a_config_cannot_be_merged(a_training, tmp_path, mount):
    with pytest.raises(ValueError, match="--merge"):
        merge(a_training().begin(a_language_model()), tmp_path / "out", mount)


def test_a_merge_says_if_nothing_pins_its_base_model(a_training, tmp_path, capsys):
    base = a_checkpoint(tmp_path / "base")
    folder = train(a_training(), adapt(base, revision="c0ffee"), tmp_path)
    merge(folder, tmp_path / "pinned", None)
    assert "not compared" not in capsys.readouterr().err
    merge(folder, tmp_path / "named", base)
    assert "not compared" in capsys.readouterr().err
