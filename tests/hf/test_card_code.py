"""The code on a model card opens the export, with its labels and its stop token."""

import json
import re
import subprocess
import sys

import numpy as np
import pytest
import torch

from fedtrain import export
from fedtrain.cards import card_code, model_card
from tests.support.models.adapters import Training
from tests.support.models.checkpoints import a_checkpoint, a_tokenizer, adapt, an_encoder, train
from tests.support.models.language_model import TOKENS, a_language_model

pytestmark = [pytest.mark.thorough, pytest.mark.filterwarnings("ignore::UserWarning")]

LABELS = ["O", "B-heart", "I-heart"]
WINDOWS = {"aggregation_strategy": "first", "stride": 2, "model_max_length": 8}

RUN_CARDS = """
import contextlib, io, json, os, sys, torch

found = {}
for folder, code in json.load(sys.stdin).items():
    os.chdir(folder)
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        exec(code, names := {})
    model = names["model"]
    found[folder] = {
        "printed": printed.getvalue(),
        "labels": list(model.config.id2label.values()),
        "output": model(torch.tensor([[1, 2, 3, 4]]))[0].tolist(),
    }
    if "inputs" in names:
        found[folder]["tokens"] = model.generate(torch.tensor([[3]]), max_new_tokens=5).numel()
print(json.dumps(found))
"""


def a_classifier(base, kind, task, **settings):
    import transformers
    from peft import LoraConfig, get_peft_model

    model = getattr(transformers, f"AutoModelFor{kind}Classification").from_pretrained(
        base, id2label=dict(enumerate(LABELS)), ignore_mismatched_sizes=True
    )
    model.config.update(settings)
    return (get_peft_model(model, LoraConfig(r=2, task_type=task)) if task else model).eval()


def read_code(out):
    return re.search(r"```python\n(.*?)```", (out / "README.md").read_text(), re.S)[1]


@pytest.mark.processes
@pytest.mark.release
def test_a_new_process_opens_each_kind_of_model_as_its_card_says(tmp_path, monkeypatch):
    bare = a_checkpoint(tmp_path / "bare", an_encoder())
    headed = a_checkpoint(tmp_path / "headed", an_encoder("BertForSequenceClassification"))
    several = {"problem_type": "multi_label_classification"}
    windows = {"task_specific_params": {"token-classification": WINDOWS}}
    models = {
        "classifier": a_classifier(bare, "Sequence", None),
        "classifier adapter": a_classifier(bare, "Sequence", "SEQ_CLS"),
        "another head": a_classifier(headed, "Sequence", "SEQ_CLS", **several),
        "tagger": a_classifier(bare, "Token", None),
        "tagger adapter": a_classifier(bare, "Token", "TOKEN_CLS", **windows),
        "encoder": an_encoder().eval(),
        "text": a_language_model(),
        "chat": adapt(a_checkpoint(tmp_path / "llama")),
    }
    models["chat"].generation_config.eos_token_id = list(range(11))
    codes = {}
    for name, model in models.items():
        tokenizer, out = a_tokenizer(), tmp_path / name / "out"
        tokenizer.chat_template = "{{ messages[-1].content }}" if name == "chat" else None
        folder = train(Training(tmp_path / name, monkeypatch), model, tmp_path, tokenizer)
        export.export(folder, out)
        model_card.write_card(folder, out, None, None)
        codes[str(out)] = read_code(out)

    command = [sys.executable, "-c", RUN_CARDS]
    printed = subprocess.check_output(command, input=json.dumps(codes), text=True, timeout=600)
    found = dict(zip(models, json.loads(printed).values(), strict=True))
    for name, model in models.items():
        torch.testing.assert_close(torch.tensor(found[name]["output"]), model(TOKENS)[0], msg=name)
        assert found[name]["labels"] == list(model.config.id2label.values())
    assert any(f"'{label}'" in found["classifier adapter"]["printed"] for label in LABELS)
    assert (found["text"]["tokens"], found["chat"]["tokens"]) == (6, 2)
    assert "top_k=None" in read_code(tmp_path / "another head" / "out")
    tagging = read_code(tmp_path / "tagger adapter" / "out")
    assert all(f"{key}={json.dumps(value)}" in tagging for key, value in WINDOWS.items())


def test_a_model_without_a_config_opens_as_tensors(a_training, tmp_path, monkeypatch):
    folder, out = a_training().begin({"w": np.ones(3, np.float32)}), tmp_path / "out"
    export.export(folder, out)
    model_card.write_card(folder, out, None, None)
    monkeypatch.chdir(out)
    exec(read_code(out), names := {})
    assert names["tensors"]["w"].tolist() == [1, 1, 1]


@pytest.mark.parametrize(("positions", "length"), [(64, 62), (1024, 256), ("INJECTED", 256)])
def test_an_answer_fits_into_the_positions_of_the_decoder(tmp_path, positions, length):
    config = {
        "architectures": ["BartForConditionalGeneration"],
        "max_position_embeddings": positions,
    }
    (tmp_path / "config.json").write_text(json.dumps(config))
    (tmp_path / "tokenizer_config.json").write_text("{}")
    assert f"max_new_tokens={length}," in card_code.choose_code(tmp_path)


def test_the_relative_positions_of_t5_do_not_limit_an_answer(tmp_path):
    config = {"architectures": ["T5ForConditionalGeneration"], "n_positions": 64}
    (tmp_path / "config.json").write_text(json.dumps(config))
    (tmp_path / "tokenizer_config.json").write_text("{}")
    assert "max_new_tokens=256," in card_code.choose_code(tmp_path)


@pytest.mark.parametrize("lora", [False, True], ids=["all", "lora"])
def test_an_answer_of_gpt2_ends_with_its_context(tmp_path, monkeypatch, lora):
    from transformers import GPT2Config, GPT2LMHeadModel

    sizes = {"vocab_size": 11, "n_positions": 16, "n_embd": 8, "n_layer": 1, "n_head": 2}
    endless = GPT2LMHeadModel(GPT2Config(**sizes, bos_token_id=None, eos_token_id=None))
    folder = a_checkpoint(tmp_path / "base", endless)
    if lora:
        folder = a_checkpoint(tmp_path / "adapter", adapt(folder, target_modules=["c_attn"]))
        endless.config.to_json_file(folder / "base_config.json")
    monkeypatch.chdir(folder)
    exec(card_code.choose_code(folder), names := {})
    assert names["inputs"]["input_ids"].shape[1] + len(names["output"]) == 16


def test_no_text_of_a_config_becomes_code(tmp_path):
    stored = dict.fromkeys(WINDOWS, "INJECTED")
    config = {
        "architectures": ["INJECTEDForTokenClassification"],
        "task_specific_params": {"token-classification": stored},
    }
    (tmp_path / "config.json").write_text(json.dumps(config))
    (tmp_path / "tokenizer_config.json").write_text("[]")
    code = card_code.choose_code(tmp_path)
    assert 'aggregation_strategy="simple"' in code
    assert "INJECTED" not in code
