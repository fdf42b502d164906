"""The training that all systems run, its data, and the held-out loss of an adapter."""

import csv
import json
import random
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

FILE = "MTS-Dialog-TrainingSet.csv"
TEST_RECORDS = 20
MAX_LENGTH = 1024
"""The default of both the recipe and TRL."""

Record = dict[str, list[dict[str, str]]]
"""The messages of `prompt` and of `completion`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """base, data: folders. Each participant has as many records as it trains on in all rounds.

    bf16: whether the base model and the computation are in bfloat16.
    """

    base: str
    data: str
    rounds: int
    steps: int
    bf16: bool = False
    participants: int = 2
    batch_size: int = 4
    learning_rate: float = 0.0005
    rank: int = 8
    alpha: int = 16


def read_records(folder: Path, tokenizer: Any) -> list[Record]:
    """MTS-Dialog's dialogues with their notes, shuffled, without those that would be truncated."""
    with open(folder / FILE, encoding="utf-8", newline="") as file:
        notes = {row["dialogue"]: row["section_text"] for row in csv.DictReader(file)}
    records = []
    for dialogue, note in notes.items():
        prompt = [{"role": "user", "content": dialogue.strip()}]
        completion = [{"role": "assistant", "content": note.strip()}]
        if len(tokenizer.apply_chat_template(prompt + completion)["input_ids"]) <= MAX_LENGTH:
            records.append({"prompt": prompt, "completion": completion})
    random.Random(0).shuffle(records)
    return records


def write_data(plan: Plan, records: Sequence[Record]) -> None:
    """Write 0/train.jsonl, 1/train.jsonl and so on, and test/train.jsonl, with no common record.

    Raises ValueError if there are too few records.
    """
    folder, share = Path(plan.data), plan.rounds * plan.steps * plan.batch_size
    needed = plan.participants * share + TEST_RECORDS
    if needed > len(records):
        raise ValueError(f"the training needs {needed} records, but there are {len(records)}")
    parts = {"test": records[-TEST_RECORDS:]}
    for part in range(plan.participants):
        parts[str(part)] = records[part * share : (part + 1) * share]
    for name, own in parts.items():
        (folder / name).mkdir(parents=True, exist_ok=True)
        (folder / name / "train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in own))


def measure_loss(plan: Plan, adapter: Path | None) -> float:
    """The mean loss of the test answers' tokens, by Transformers and PEFT alone."""
    import peft
    import torch
    import transformers

    tokenizer = transformers.AutoTokenizer.from_pretrained(plan.base)
    model = transformers.AutoModelForCausalLM.from_pretrained(plan.base, dtype=torch.float32)
    if adapter is not None:
        model = peft.PeftModel.from_pretrained(model, adapter).merge_and_unload()
    total, count = 0.0, 0
    for line in Path(plan.data, "test", "train.jsonl").read_text().splitlines():
        row = json.loads(line)
        prompt = tokenizer.apply_chat_template(row["prompt"], add_generation_prompt=True)
        # The answer ends at its stop token, because the systems treat the next newline differently.
        text = row["completion"][0]["content"]
        answer = [*tokenizer.encode(text, add_special_tokens=False), tokenizer.eos_token_id]
        inputs = torch.tensor([prompt["input_ids"] + answer[:-1]])
        with torch.no_grad():
            logits = model(inputs, logits_to_keep=len(answer)).logits[0]
        loss = torch.nn.functional.cross_entropy(logits, torch.tensor(answer), reduction="sum")
        total, count = total + loss.item(), count + len(answer)
    return total / count
