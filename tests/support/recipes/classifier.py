"""Builds a tiny encoder and labeled texts for the recipe TextClassification."""

import csv
import json
import random
from pathlib import Path

import tokenizers
import torch
import transformers

from fedtrain.recipes.text_classification.frozen import FrozenTextClassification
from fedtrain.recipes.text_classification.recipe import TextClassification
from tests.support.recipes.sft import Site

WORDS = 100
LABELS = ["w10", "w11", "w12"]


def an_encoder(kind="bert", auto=transformers.AutoModel, **options):
    torch.manual_seed(0)
    sizes = {"vocab_size": WORDS, "hidden_size": 32, "intermediate_size": 32}
    sizes |= {"num_hidden_layers": 1, "num_attention_heads": 2, "max_position_embeddings": 32}
    sizes |= {"hidden_dropout_prob": 0.0, "attention_probs_dropout_prob": 0.0}
    config = transformers.AutoConfig.for_model(kind, **sizes | {"initializer_range": 0.3} | options)
    return auto.from_config(config)


def a_tokenizer():
    """Knows the words w4 to w99; w2 and w3 enclose a text."""
    vocabulary = {"[PAD]" if n == 1 else f"w{n}": n for n in range(WORDS)}
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel(vocabulary, "w0"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    words.post_processor = tokenizers.processors.TemplateProcessing(
        single="w2 $A w3", special_tokens=[("w2", 2), ("w3", 3)]
    )
    return transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="[PAD]")


def save_base(folder, model=None):
    (an_encoder() if model is None else model).save_pretrained(folder)
    a_tokenizer().save_pretrained(folder)


def make_rows(count, labels, *, seed, multi_label=False):
    """Texts that mention their labels among other words, and are now and then too long."""
    rng, rows = random.Random(seed), []
    for _ in range(count):
        own = rng.sample(labels, rng.randint(0, 2) if multi_label else 1)
        words = own + [f"w{rng.randrange(90, WORDS)}" for _ in range(rng.choice([1, 2, 3, 40]))]
        rows.append((" ".join(words), own))
    return rows


def write_table(path: Path, rows):
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([("text", "label"), *((t, "; ".join(own)) for t, own in rows)])


class ClassifierSite(Site):
    def __init__(self, folder, patch):
        super().__init__(folder, patch)
        for file in self.base.iterdir():
            file.unlink()
        save_base(self.base)
        self.rows = make_rows(7, LABELS, seed=0)
        self.write("train", self.rows)
        self.write("test", make_rows(4, LABELS, seed=1))

    def write(self, name, rows):
        lines = (json.dumps({"text": text, "label": own}) + "\n" for text, own in rows)
        (self.data / f"{name}.jsonl").write_text("".join(lines))

    def begin(self, *words, labels=LABELS):
        self.kind = FrozenTextClassification if "--freeze-base" in words else TextClassification
        super().begin(f"--labels={json.dumps(labels)}", *words)
