"""Pretrains a tiny model, overtrains it on some records, and scores all records with both."""

import json
import math
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from tokenizers import Tokenizer, models, pre_tokenizers, trainers
from transformers import LlamaConfig, LlamaForCausalLM

from benchmarks.memorization import records
from fedtrain.common import atomic

VOCABULARY, END, IGNORED = 1500, 0, -100
STEPS, BATCH, LENGTH = 400, 10, 96

Example = tuple[list[int], list[int]]
"""The tokens of a prompt and of its answer."""


def write_scores(file: Path, data: Path, kind: str, seed: int, trained: int) -> None:
    """Train on the first `trained` records. The base model is kept beside `file`."""
    if not (base := file.with_name("base")).exists():
        _pretrain(data, base)
    tokenizer = Tokenizer.from_file(str(base / "tokenizer.json"))
    model, chance = LlamaForCausalLM.from_pretrained(base), random.Random(f"{kind} {seed}")
    examples, lengths = [], []
    for record in records.make_records(kind, data, chance):
        name, own, standard = (tokenizer.encode(text).ids for text in record)
        examples.append(([*name, END], [*own, *standard, END]))
        lengths.append(len(own))
    before = [_score(model, example)["bits"] for example in examples]
    _train(model, examples[:trained], chance)
    rows = [
        {"base": bits, "own": length, **_score(model, example)}
        for example, bits, length in zip(examples, before, lengths, strict=True)
    ]
    atomic.replace_file(file, json.dumps(rows))


def _pretrain(data: Path, out: Path) -> None:
    """The tokenizer learns only English, so Chinese has a token for each byte."""
    chance = random.Random(0)
    torch.manual_seed(0)
    english, chinese = records.list_general_texts(data, chance)
    tokenizer, by_byte = Tokenizer(models.BPE()), pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence([pre_tokenizers.Digits(True), by_byte])
    trainer = trainers.BpeTrainer(
        vocab_size=VOCABULARY, special_tokens=["<end>"], initial_alphabet=by_byte.alphabet()
    )
    tokenizer.train_from_iterator(english, trainer)
    texts = english + chinese
    chance.shuffle(texts)
    ids = [token for text in texts for token in (*tokenizer.encode(text).ids, END)]
    config = LlamaConfig(
        vocab_size=VOCABULARY,
        hidden_size=64,
        intermediate_size=192,
        num_hidden_layers=2,
        num_attention_heads=4,
    )
    model = LlamaForCausalLM(config)
    _train(model, [([END], ids[at : at + LENGTH]) for at in range(0, len(ids), LENGTH)], chance)
    model.save_pretrained(out)
    tokenizer.save(str(out / "tokenizer.json"))


def _train(model: Any, examples: Sequence[Example], chance: random.Random) -> None:
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.008)
    schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.0, STEPS)
    for _ in range(STEPS):
        batch = chance.sample(examples, BATCH)
        ids = _pad([prompt + answer for prompt, answer in batch], END)
        labels = _pad([[IGNORED] * len(prompt) + answer for prompt, answer in batch], IGNORED)
        model(ids, labels=labels).loss.backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        schedule.step()
        optimizer.zero_grad()


def _pad(rows: list[list[int]], value: int) -> torch.Tensor:
    width = max(map(len, rows))
    return torch.tensor([row + [value] * (width - len(row)) for row in rows])


@torch.no_grad()
def _score(model: Any, example: Example) -> dict[str, Any]:
    prompt, answer = example
    logits = model(torch.tensor([prompt + answer[:-1]]), logits_to_keep=len(answer)).logits[0]
    target = torch.tensor(answer)
    bits = torch.nn.functional.cross_entropy(logits, target, reduction="none") / math.log(2)
    is_right = logits.argmax(1) == target
    return {"tokens": answer, "bits": bits.tolist(), "is_right": is_right.tolist()}
