"""The README's manifest with a tiny model, and its inputs."""

import json
from pathlib import Path
from typing import Any

import yaml

from tests.support import docs


def shrink_manifest(memory: str) -> dict[str, Any]:
    """The README's manifest with a tiny model, two rounds, a fine-tuning, and `memory` for GPUs."""
    ((_, text),) = docs.blocks(docs.ROOT / "README.md", "yaml")
    training = yaml.safe_load(text)
    training["spec"]["model"]["base"] = {"claimName": "base"}
    training["spec"]["rounds"] = 2
    parameters = {"epochs": 2, "schedule": "Linear"}
    training["spec"]["personalization"] = {"fineTune": {"parameters": parameters}}
    training["spec"]["trainer"]["resources"] = {"requests": {"cpu": "100m", "memory": memory}}
    return training


def write_inputs(folder: Path) -> list[str]:
    """Write a base model and data at 10:1, and return the flags that provide them."""
    from tests.support.recipes.sft import a_model, a_tokenizer

    a_model().save_pretrained(folder / "base")
    a_tokenizer().save_pretrained(folder / "base")
    for name, count in {"north": 2000, "south": 200}.items():
        prompts = (" ".join(f"w1{digit}" for digit in f"{n:04}") for n in range(count))
        lines = (json.dumps({"prompt": prompt, "completion": "w11 w12"}) for prompt in prompts)
        (folder / name).mkdir()
        (folder / name / "notes.jsonl").write_text("\n".join(lines))
    return [f"--claim={name}={folder / name}" for name in ("base", "north", "south")]


def measure_loss(folder: Path) -> float:
    """The loss of an answer like those in the data, with Transformers alone."""
    import transformers

    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    tokens = tokenizer("w3 w19 w11 w12 w13 w2 w4 w11 w12 w2", return_tensors="pt").input_ids
    labels = tokens.clone()
    labels[:, :-3] = -100
    model = transformers.AutoModelForCausalLM.from_pretrained(folder)
    return model(tokens, labels=labels).loss.item()
