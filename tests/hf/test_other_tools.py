"""An export is the same model in other tools: older Transformers, converters and servers."""

import json
import os

import pytest
import torch

from benchmarks.harness import older_transformers
from fedoperator.cli import main
from fedtrain import export
from tests.support.models.adapters import Training
from tests.support.models.checkpoints import (
    a_checkpoint,
    a_multimodal_checkpoint,
    a_tokenizer,
    adapt,
    train,
)
from tests.support.models.language_model import TOKENS

pytestmark = pytest.mark.thorough

SIZES = {"vocab_size": 11, "hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 2}
SIZES |= {"num_attention_heads": 2, "num_key_value_heads": 2, "pad_token_id": 0}
SIZES |= {"bos_token_id": 1, "eos_token_id": 2, "max_position_embeddings": 64}
LLAMA3 = {"rope_type": "llama3", "factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0}
LONGROPE = {"type": "longrope", "short_factor": [1.0, 2.0], "long_factor": [3.0, 4.0]}
ROPES = {
    "qwen2": {"rope_theta": 7.0},
    "llama": {"rope_theta": 7.0, "rope_scaling": LLAMA3 | {"original_max_position_embeddings": 8}},
    "gpt_neox": {"rotary_emb_base": 7.0, "rotary_pct": 0.5},
    "phi3": {"rope_theta": 7.0, "rope_scaling": LONGROPE, "partial_rotary_factor": 0.5}
    | {"original_max_position_embeddings": 32},
    "gemma3_text": {"rope_theta": 7.0, "rope_local_base_freq": 3.0, "head_dim": 8}
    | {"rope_scaling": {"rope_type": "linear", "factor": 8.0}, "sliding_window_pattern": 2},
}
"""Settings as the configs of real models give them, by architecture."""

COMPUTE = """
import json, sys, torch

found = {}
for folder in json.load(sys.stdin):
    inputs = transformers.AutoTokenizer.from_pretrained(folder)("w3 w4 w5", return_tensors="pt")
    model = transformers.AutoModelForCausalLM.from_pretrained(folder)
    found[folder] = [list(inputs), inputs["input_ids"].tolist(), model(**inputs).logits.tolist()]
print(json.dumps(found))
"""


def a_model(kind):
    from transformers import AutoConfig, AutoModelForCausalLM

    torch.manual_seed(0)
    settings = json.loads(json.dumps(ROPES[kind]))  # Transformers changes them in place.
    config = AutoConfig.for_model(kind, **SIZES, **settings, initializer_range=0.5)
    return AutoModelForCausalLM.from_config(config).eval()


def a_llama_tokenizer(**options):
    from transformers import LlamaTokenizer

    pieces = ["<unk>", "<s>", "</s>", "▁", "w", "3", "4", "5", "▁w"]
    vocabulary = {piece: number for number, piece in enumerate(pieces)}
    return LlamaTokenizer(vocab=vocabulary, merges=[("▁", "w")], **options)


def sentencepiece_of(*pieces):
    """The start of a SentencePiece model: its pieces, each with a text and a score."""
    fields = (b"\n%c%b\x15\0\0\0\0" % (len(text), text) for text in map(str.encode, pieces))
    return b"".join(b"\n%c%b" % (len(field), field) for field in fields) + b"\x12\0"


def merge(folder, out, base):
    from fedtrain.hf import merge

    return merge.merge(folder, out, base=base and str(base))


def read(file):
    return json.loads(file.read_text())


@pytest.mark.release
@pytest.mark.parametrize("kind", ROPES)
def test_a_config_has_the_old_names_for_rope_and_means_the_same(a_training, tmp_path, kind):
    from transformers import AutoModelForCausalLM

    model, out = a_model(kind), tmp_path / "out"
    export.export(train(a_training(), model, tmp_path), out)
    config = read(out / "config.json")
    wanted = {key: value for key, value in ROPES[kind].items() if key != "sliding_window_pattern"}
    assert {key: config.get(key) for key in wanted} == wanted
    opened = AutoModelForCausalLM.from_pretrained(out)
    torch.testing.assert_close(opened(TOKENS).logits, model(TOKENS).logits)


def test_a_merged_model_has_the_old_names_and_follows_the_umask(a_training, tmp_path):
    base = a_checkpoint(tmp_path / "base", a_model("qwen2"))
    folder, before = train(a_training(), adapt(base), tmp_path), os.umask(0o027)
    try:
        out = merge(folder, tmp_path / "out", base)
    finally:
        os.umask(before)
    assert {file.stat().st_mode & 0o777 for file in out.iterdir()} == {0o640}
    assert read(out / "config.json")["rope_theta"] == 7


@pytest.mark.release
def test_merging_a_whole_model_restores_the_original_tensor_names(a_training, tmp_path):
    from safetensors.torch import load_file

    model = a_model("gpt_neox")
    out = merge(train(a_training(), model, tmp_path), tmp_path / "out", None)
    head = load_file(out / "model.safetensors")["embed_out.weight"]
    torch.testing.assert_close(head, model.get_output_embeddings().weight)


@pytest.mark.release
def test_a_tokenizer_has_the_settings_that_transformers_4_reads(a_training, tmp_path):
    from transformers import AutoTokenizer

    tokenizer, out = a_tokenizer(), tmp_path / "out"
    tokenizer.add_special_tokens({"extra_special_tokens": ["<turn>"]})
    export.export(train(a_training(), a_model("qwen2"), tmp_path, tokenizer), out)
    config = read(out / "tokenizer_config.json")
    assert "extra_special_tokens" not in config
    assert config["tokenizer_class"] == "PreTrainedTokenizerFast"
    assert config["added_tokens_decoder"]["10"]["content"] == "<turn>"
    assert AutoTokenizer.from_pretrained(out).extra_special_tokens == ["<turn>"]


@pytest.mark.release
@pytest.mark.parametrize("change", [None, "added template", "template", "vocabulary"])
def test_a_merged_model_has_the_base_models_files_that_still_apply(a_training, tmp_path, change):
    from transformers import AutoTokenizer

    base = tmp_path / "base"
    a_model("llama").save_pretrained(base)
    a_llama_tokenizer().save_pretrained(base)
    (base / "tokenizer.model").write_bytes(sentencepiece_of(*a_llama_tokenizer().get_vocab()))
    if change == "template":
        (base / "chat_template.jinja").write_text("{{ messages[0] }}")
    tokenizer = a_tokenizer() if change == "vocabulary" else AutoTokenizer.from_pretrained(base)
    if change in ("added template", "template"):
        tokenizer.chat_template = "{{ messages }}"
    out = merge(train(a_training(), adapt(base), tmp_path, tokenizer), tmp_path / "out", base)
    configs = [(folder / "tokenizer_config.json").read_bytes() for folder in (base, out)]
    assert (configs[0] == configs[1]) == (change in (None, "added template"))
    assert (out / "tokenizer.model").exists() == (change != "vocabulary")
    opened = AutoTokenizer.from_pretrained(out)
    assert (opened("w3 w4"), opened.chat_template) == (tokenizer("w3 w4"), tokenizer.chat_template)


@pytest.mark.release
def test_a_whole_model_gets_the_sentencepiece_model_of_its_base(a_training, tmp_path):
    tokenizer, out = a_llama_tokenizer(), tmp_path / "out"
    (base := tmp_path / "base").mkdir()
    (base / "tokenizer.model").write_bytes(content := sentencepiece_of(*tokenizer.get_vocab()))
    folder = train(a_training(), a_model("llama"), tmp_path, tokenizer)
    assert main.main(["export", str(folder), str(out), "--base", str(base)]) == 0
    assert (out / "tokenizer.model").read_bytes() == content


@pytest.mark.release
@pytest.mark.parametrize("is_adapter", [False, True])
def test_a_multimodal_model_keeps_its_processor(a_training, tmp_path, is_adapter):
    from transformers import AutoModelForCausalLM, AutoProcessor, AutoTokenizer

    base, out = a_multimodal_checkpoint(tmp_path / "base"), tmp_path / "out"
    model = adapt(base) if is_adapter else AutoModelForCausalLM.from_pretrained(base)
    folder = train(a_training(), model, tmp_path, AutoTokenizer.from_pretrained(base))
    merge(folder, out, base) if is_adapter else export.export(folder, out)
    assert AutoProcessor.from_pretrained(out).image_seq_length == 4
    assert read(out / "config.json")["text_config"]["rope_theta"] == 7


@pytest.mark.release
def test_transformers_4_computes_the_same(tmp_path, monkeypatch):
    tokenizers = [a_tokenizer(), a_llama_tokenizer(add_bos_token=True)]
    tokenizers += [a_llama_tokenizer(add_bos_token=False, add_prefix_space=True)] * 3
    expected = {}
    for kind, tokenizer in zip(ROPES, tokenizers, strict=True):
        tokenizer.add_special_tokens({"extra_special_tokens": ["<turn>"]})
        model, out = a_model(kind), tmp_path / kind / "out"
        training = Training(tmp_path / kind, monkeypatch)
        folder = train(training, model, tmp_path, tokenizer)
        merge(folder, out, None) if kind == "gpt_neox" else export.export(folder, out)
        inputs = tokenizer("w3 w4 w5", return_tensors="pt")
        expected[str(out)] = inputs, model(**inputs).logits
    older = older_transformers.install(tmp_path / "older")
    for out, (keys, ids, logits) in older_transformers.run(older, COMPUTE, list(expected)).items():
        inputs, wanted = expected[out]
        assert (keys, ids) == (list(inputs), inputs["input_ids"].tolist()), out
        torch.testing.assert_close(torch.tensor(logits), wanted, atol=1e-4, rtol=1e-4, msg=out)
