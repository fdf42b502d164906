"""The training that all systems run, its data, and the held-out loss of an adapter."""

import json
from dataclasses import dataclass
from pathlib import Path

from benchmarks import finetune

TEST_RECORDS = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """base, data: folders. Each participant has as many records as it trains on in all rounds.

    bf16: whether the base model and the computation are in bfloat16, which the recipe decides.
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


def write_data(plan: Plan) -> None:
    """Write 0/train.jsonl, 1/train.jsonl and so on, and test/train.jsonl, with no common record."""
    folder, share = Path(plan.data), plan.rounds * plan.steps * plan.batch_size
    conversations = finetune.draw_conversations(plan.participants * share + TEST_RECORDS, seed=0)
    parts = {"test": conversations[-TEST_RECORDS:]}
    for part in range(plan.participants):
        parts[str(part)] = conversations[part * share : (part + 1) * share]
    for name, own in parts.items():
        (folder / name).mkdir(parents=True, exist_ok=True)
        rows = ({"prompt": messages[:1], "completion": messages[1:]} for messages in own)
        (folder / name / "train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))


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
