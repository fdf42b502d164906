"""Tiny taggers and their data, and the scores that seqeval gives to a pipeline's entities."""

import json
import random
import string
from pathlib import Path

import tokenizers
import torch
import transformers
from seqeval.metrics import f1_score, precision_score, recall_score
from seqeval.scheme import IOB2
from tokenizers import models, pre_tokenizers, processors

LABELS = ["disease", "drug"]
SPECIAL = {"pad_token": "[PAD]", "unk_token": "[UNK]", "cls_token": "[CLS]", "sep_token": "[SEP]"}
WORDS = ["the", "has", "and", "takes", "no", "flu", "acute", "gas", "aspirin", "hep"]
ENDINGS = ["tritis", "arin"]
NAMES = {"disease": ["flu", "acute gastritis", "gastritis"], "drug": ["aspirin", "heparin"]}


def a_tokenizer(kind="wordpiece"):
    """A tokenizer of one of the three families, which splits gastritis and heparin in two."""
    letters = [*string.ascii_lowercase, *",.()"]
    if kind == "wordpiece":
        pieces = [*WORDS, *letters, *(f"##{piece}" for piece in [*ENDINGS, *letters])]
        backend = tokenizers.Tokenizer(models.WordPiece(_number(pieces), unk_token="[UNK]"))
        backend.normalizer = tokenizers.normalizers.BertNormalizer()
        backend.pre_tokenizer = pre_tokenizers.BertPreTokenizer()
        backend.decoder = tokenizers.decoders.WordPiece()
    elif kind == "sentencepiece":
        pieces = [*(f"▁{word}" for word in WORDS), *ENDINGS, "▁", *letters]
        backend = tokenizers.Tokenizer(models.Unigram([(p, -1.0) for p in _number(pieces)], 1))
        backend.pre_tokenizer = pre_tokenizers.Metaspace()
        backend.decoder = tokenizers.decoders.Metaspace()
    else:
        whole = [*ENDINGS, *(f"Ġ{word}" for word in WORDS)]
        merges = dict.fromkeys((w[:n], w[n]) for w in whole for n in range(1, len(w)))
        pieces = [*sorted(pre_tokenizers.ByteLevel.alphabet()), *map("".join, merges)]
        backend = tokenizers.Tokenizer(models.BPE(_number(pieces), list(merges)))
        backend.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
        backend.decoder = tokenizers.decoders.ByteLevel()
    ends = ("[SEP]", 3), ("[CLS]", 2)
    backend.post_processor = (
        processors.RobertaProcessing(*ends, add_prefix_space=False)
        if kind == "bytes"
        else processors.BertProcessing(*ends)
    )
    return transformers.PreTrainedTokenizerFast(tokenizer_object=backend, **SPECIAL)


def _number(pieces):
    return {piece: number for number, piece in enumerate([*SPECIAL.values(), *pieces])}


def save_base(folder, kind="wordpiece", head=None):
    """Save an encoder for 40 tokens, with a head if `head` names its classes."""
    tokenizer = a_tokenizer(kind)
    torch.manual_seed(0)
    config = transformers.AutoConfig.for_model(
        "roberta" if kind == "bytes" else "bert",
        vocab_size=len(tokenizer),
        hidden_size=16,
        intermediate_size=32,
        num_hidden_layers=1,
        num_attention_heads=2,
        max_position_embeddings=41 if kind == "bytes" else 40,
        pad_token_id=0,
        initializer_range=0.3,
        hidden_dropout_prob=0.0,
        attention_probs_dropout_prob=0.0,
        **({"id2label": dict(enumerate(head))} if head else {}),
    )
    auto = transformers.AutoModelForTokenClassification if head else transformers.AutoModel
    auto.from_config(config).save_pretrained(folder)
    tokenizer.save_pretrained(folder)


def make_notes(count, seed=0):
    """Records as doccano exports them, of which every third needs several windows."""
    rng, notes = random.Random(seed), []
    for number in range(count):
        text, spans = "the", []
        for _ in range(30 if number % 3 == 0 else 3):
            text += rng.choice([" has ", " takes ", ", ", " and no ", "  (", ".\n", " é 😀 "])
            name = rng.choice(NAMES[label := rng.choice(LABELS)])
            spans.append(
                {"start": len(text), "end": len(text + name), "label": label, "text": name}
            )
            text += name
        notes.append({"text": text, "spans": spans})
    return notes


def write_notes(path, notes):
    path.parent.mkdir(exist_ok=True)
    Path(path).write_text("".join(json.dumps(note) + "\n" for note in notes))


def score_with_seqeval(notes, predictions):
    """Strict scores of what a pipeline has found. Each visible character is a token of seqeval's,
    because a prediction may begin inside a word."""
    true, found = [], []
    for note, entities in zip(notes, predictions, strict=True):
        text = note["text"]
        (truth,) = _tag_characters(text, note["spans"], "label")
        layers = _tag_characters(text, entities, "entity_group")
        true += [truth, *[["O"] * len(truth)] * (len(layers) - 1)]
        found += layers
    strict = {"mode": "strict", "scheme": IOB2, "zero_division": 0}
    return {
        "precision": precision_score(true, found, **strict),
        "recall": recall_score(true, found, **strict),
        "micro_f1": f1_score(true, found, **strict),
        "macro_f1": f1_score(true, found, average="macro", **strict),
    }


def _tag_characters(text, entities, key):
    """One list of tags, and more only if entities overlap. With a byte-level tokenizer, several
    can begin inside one emoji, where no true entity does."""
    visible = [at for at, character in enumerate(text) if not character.isspace()]
    spans = {(tuple(at for at in visible if e["start"] <= at < e["end"]), e[key]) for e in entities}
    layers = [{}]
    for inside, kind in sorted(spans):
        if not layers[0].keys().isdisjoint(inside):
            layers.append(layer := {})
        else:
            layer = layers[0]
        layer |= {at: f"{'I' if n else 'B'}-{kind}" for n, at in enumerate(inside)}
    return [[layer.get(at, "O") for at in visible] for layer in layers]
