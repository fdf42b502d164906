"""Scores an exported adapter with plain Transformers and PEFT.

A training reports only totals, but a paired interval needs the score of each record.
"""

import copy
import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import torch
from blake3 import blake3
from peft import PeftModel
from transformers import AutoModelForCausalLM, AutoTokenizer

from benchmarks.gain.members import Record
from fedtrain.common import atomic

_BATCH = 16


class Score(NamedTuple):
    """The mean loss of an answer's tokens, and 1 if greedy decoding gives exactly that answer."""

    loss: float
    accuracy: float


def score(base: str, adapter: Path | None, records: Sequence[Record], cache: Path) -> list[Score]:
    """The score of each record, which is computed only once for the folder `cache`."""
    key = blake3(json.dumps([base, str(adapter), records]).encode()).hexdigest(8)
    file = cache / f"{key}.json"
    if not file.exists():
        cache.mkdir(parents=True, exist_ok=True)
        atomic.replace_file(file, json.dumps(_compute_scores(base, adapter, records)))
    return [Score(*values) for values in json.loads(file.read_text())]


@torch.no_grad()
def _compute_scores(base: str, adapter: Path | None, records: Sequence[Record]) -> list[Score]:
    tokenizer: Any = AutoTokenizer.from_pretrained(base)
    model: Any = AutoModelForCausalLM.from_pretrained(base, dtype=torch.float32)
    if adapter:
        model = PeftModel.from_pretrained(model, adapter).merge_and_unload()
    prompts, answers = [], []
    for record in records:
        chat = [{"role": "user", "content": record.prompt}]
        text = tokenizer.apply_chat_template(chat, add_generation_prompt=True, tokenize=False)
        prompts.append(tokenizer.encode(text, add_special_tokens=False))
        answer = record.completion + tokenizer.eos_token
        answers.append(tokenizer.encode(answer, add_special_tokens=False))

    # The system prompt is half of a short record, so it is computed only once.
    prefix = os.path.commonprefix(prompts)[:-1]  # noqa: RUF071 (tokens, not paths)
    prefix_cache = model.model(torch.tensor([prefix]), use_cache=True).past_key_values
    rows = [
        torch.tensor(prompt[len(prefix) :] + answer[:-1])
        for prompt, answer in zip(prompts, answers, strict=True)
    ]
    by_length = sorted(range(len(rows)), key=lambda index: len(rows[index]))
    scores = {}
    for start in range(0, len(rows), _BATCH):
        batch = by_length[start : start + _BATCH]
        past = copy.deepcopy(prefix_cache)
        past.batch_repeat_interleave(len(batch))
        # Padding on the right needs no mask, because no token attends to a later one.
        padded = torch.nn.utils.rnn.pad_sequence([rows[index] for index in batch], batch_first=True)
        states = model.model(padded, past_key_values=past).last_hidden_state
        for index, state in zip(batch, states, strict=True):
            targets = torch.tensor(answers[index])
            end = len(rows[index])
            logits = model.lm_head(state[end - len(targets) : end])
            loss = torch.nn.functional.cross_entropy(logits, targets).item()
            scores[index] = Score(loss, float(torch.equal(logits.argmax(-1), targets)))
    return [scores[index] for index in range(len(rows))]
