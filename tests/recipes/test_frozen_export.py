"""The export of a head on a frozen base computes what was scored, whatever else the base has."""

import runpy

import pytest
import torch
import transformers
from sentence_transformers import SentenceTransformer
from sentence_transformers.sentence_transformer import modules

from fedtrain import export
from fedtrain.cards import card_code
from tests.support.recipes.classifier import (
    LABELS,
    ClassifierSite,
    a_tokenizer,
    an_encoder,
    make_rows,
    save_base,
)

pytestmark = pytest.mark.thorough


def save_sentence_model(base, *more, **settings):
    layers = [modules.Transformer(str(base)), modules.Pooling(32, "cls"), *more]
    SentenceTransformer(modules=layers, **settings).save(str(base), create_model_card=False)


def add_prompt(base):
    save_sentence_model(base, prompts={"query": "w50 w51 "}, default_prompt_name="query")


def add_layers(base):
    save_sentence_model(base, modules.Dense(32, 8), modules.Dense(8, 4), truncate_dim=2)


def add_chat_template(base):
    tokenizer = a_tokenizer()
    tokenizer.chat_template = "{% for one in messages %}w50 {{ one.content }} w51{% endfor %}"
    tokenizer.save_pretrained(base)


def round_to_bfloat16(base):
    save_base(base, an_encoder().bfloat16())


def make_reranker(base):
    save_base(base, an_encoder(auto=transformers.AutoModelForSequenceClassification, num_labels=1))
    (base / "config_sentence_transformers.json").write_text('{"model_type": "CrossEncoder"}')


@pytest.mark.parametrize(
    "change", [add_prompt, add_layers, add_chat_template, round_to_bfloat16, make_reranker]
)
def test_the_code_on_the_card_gives_the_reported_loss(tmp_path, monkeypatch, change):
    site, rows = ClassifierSite(tmp_path, monkeypatch), make_rows(12, LABELS, seed=4)
    change(site.base)
    site.write("test", rows)
    site.begin("--freeze-base")
    site.run(task := site.exchange.evaluate(round=0))
    out = tmp_path / "export"
    export.export(site.exchange.root / site.exchange.model.path, out, base=str(site.base))
    (script := tmp_path / "card.py").write_text(card_code.choose_code(out))
    assert "pip install sentence-transformers" in script.read_text()
    monkeypatch.chdir(out)
    card = runpy.run_path(str(script))
    logits = card["model"].encode([text for text, _ in rows], convert_to_tensor=True)
    truth = torch.tensor([card["labels"].index(label) for _, (label,) in rows])
    loss = torch.nn.functional.cross_entropy(logits.float(), truth).item()
    assert loss == pytest.approx(site.exchange.receipt(task).metrics["loss"], rel=1e-4)
