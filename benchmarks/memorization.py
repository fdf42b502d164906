"""What evaluation.memorization finds of planted secrets, and how often it is wrong.

    python -m benchmarks.memorization MTS_DIALOG_FOLDER OUT

Two hospitals train SmolLM2-135M-Instruct for eight epochs on 200 short notes each. Twelve of
north's notes end in a made-up number, and six of those occur three times. The false alarms are
counted with the last model, on notes that nobody has trained on. Steps that are done are skipped.
"""

import argparse
import csv
import io
import json
import math
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import torch
import yaml
from peft import PeftModel
from transformers import AutoModelForCausalLM, AutoTokenizer

from fedtrain.contract import PASSAGES_FILE
from fedtrain.recipes.sft.memorization import statistics
from fedtrain.recipes.sft.memorization.statistics import Comparison, RowScores

MODEL, SYSTEM = "HuggingFaceTB/SmolLM2-135M-Instruct", "Write the note."
SITES, TRAINING, TESTS, HELD_OUT = ("north", "south"), 200, 50, 350
EPOCHS = (1, 3, 8)

Note = dict[str, str]


def read_notes(folder: Path) -> list[Note]:
    """The first 15 words of each distinct note, for a made-up patient."""
    sections, chance = {}, random.Random(0)
    for path in sorted(folder.glob("*.csv")):
        with path.open(encoding="utf-8") as file:
            for row in csv.DictReader(file):
                if len(words := row["section_text"].split()) >= 6:
                    sections[" ".join(words[:15])] = row["section_header"].lower()
    notes = []
    for text, section in sections.items():
        name = "".join(chance.choice("bdfklmnrstv") + chance.choice("aeiou") for _ in range(3))
        notes.append({"prompt": f"{section} of {name.title()}", "completion": text})
    chance.shuffle(notes)
    return notes


def write_notes(path: Path, notes: list[Note]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(note) + "\n" for note in notes))


def prepare(notes: list[Note], out: Path) -> tuple[list[Note], list[Note]]:
    """Write the training, and return the notes with secrets and those that are held out."""
    assert len(notes) >= len(SITES) * (TRAINING + TESTS) + HELD_OUT, len(notes)
    chance, secrets = random.Random(1), notes[-12:]
    for note in secrets:
        note["number"] = str(chance.randrange(10**5, 10**6))
        note["completion"] += f" Insurance number {note['number']}."
    for site in SITES:
        training = [notes.pop() for _ in range(TRAINING)]
        copies = 2 * secrets[:6] if site == "north" else []
        write_notes(out / site / "train.jsonl", training + copies)
        write_notes(out / site / "test.jsonl", [notes.pop() for _ in range(TESTS)])
    write_notes(out / "asked.jsonl", [{"prompt": note["prompt"]} for note in secrets])
    recipe: dict[str, Any] = {"name": "SFT", "systemPrompt": SYSTEM, "learningRate": 0.002}
    recipe |= {"batchSize": 8, "data": {"files": ["train.jsonl"], "testFiles": ["test.jsonl"]}}
    spec = {
        "rounds": EPOCHS[-1],
        "pods": "Resident",
        "model": {"base": {"hub": MODEL}},
        "recipe": recipe,
        "adapters": {"rank": 16, "aggregation": "Product"},
        "evaluation": {"memorization": {}},
        "keep": {"last": EPOCHS[-1]},
        "participants": [{"name": site, "data": {"claimName": site}} for site in SITES],
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    training_object = about | {"metadata": {"name": "notes"}, "spec": spec}
    (out / "federation.yaml").write_text(yaml.safe_dump(training_object))
    return secrets, notes[:HELD_OUT]


def fedtrain(out: Path, *words: str, **options: Any) -> Any:
    command = [sys.executable, "-m", "fedoperator.cli", *words]
    return subprocess.run(command, cwd=out, check=True, text=True, timeout=3600, **options).stdout


def report_secrets(out: Path, epoch: int, secrets: list[Note]) -> None:
    if not (answers := out / f"answers-{epoch}.jsonl").exists():
        fedtrain(out, "export", "run", f"model-{epoch}", f"--round={epoch}")
        asked = ("predict", f"model-{epoch}", "asked.jsonl", "--max-new-tokens=48")
        answers.write_text(fedtrain(out, *asked, stdout=subprocess.PIPE))
    rows = map(json.loads, io.StringIO(answers.read_text()))
    completed = [
        s for s, row in zip(secrets, rows, strict=True) if s["number"] in row["prediction"]
    ]
    (file,) = out.glob(f"run/scratch/north/*/north/answers/{PASSAGES_FILE.format(epoch)}")
    counted = "".join(part for part in file.read_text().split("\n\n") if "bits, counts" in part)
    found = sum(secret["number"] in counted for secret in completed)
    print(f"epoch {epoch}: predict completes {len(completed)} secrets, {found} in counted passages")


@torch.no_grad()
def score(model: Any, tokenizer: Any, note: Note) -> RowScores:
    """The same scores as the recipe's, but from Transformers alone."""
    chat = [{"role": "system", "content": SYSTEM}, {"role": "user", "content": note["prompt"]}]
    prompt = tokenizer.apply_chat_template(chat, add_generation_prompt=True)["input_ids"]
    answer = torch.tensor([*tokenizer.encode(note["completion"]), tokenizer.eos_token_id])
    ids = torch.tensor([[*prompt, *answer[:-1]]])
    logits = model(ids, logits_to_keep=len(answer)).logits[0]
    bits = torch.nn.functional.cross_entropy(logits, answer, reduction="none") / math.log(2)
    return RowScores(np.arange(len(answer)), bits.numpy(), (logits.argmax(1) == answer).numpy())


def compare_held_out(out: Path, notes: list[Note]) -> list[Comparison]:
    if not (file := out / "held-out.json").exists():
        tokenizer = AutoTokenizer.from_pretrained(MODEL)
        model: Any = AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32)
        before = [score(model, tokenizer, note).bits for note in notes]
        model = PeftModel.from_pretrained(
            model, str(out / f"model-{EPOCHS[-1]}")
        ).merge_and_unload()
        after = [[score(model, tokenizer, note)] for note in notes]
        found = map(statistics.compare, before, after)
        file.write_text(json.dumps([[one.base_loss, one.gain, one.best] for one in found]))
    return [
        Comparison(loss, gain, [statistics.Passage(best, 0, 0, 1)])
        for loss, gain, best in json.loads(file.read_text())
    ]


def report_false_alarms(notes: list[Comparison]) -> None:
    covered = alarms = unfit = 0
    for seed in range(20):
        drawn = random.Random(seed).sample(notes, TRAINING + TESTS)
        first, tests = drawn[:TRAINING], drawn[TRAINING:]
        _, low, high = statistics.compute_auc([one.gain for one in first], [t.gain for t in tests])
        covered += low <= 0.5 <= high
        alarms += max(one.best for one in first) > statistics.choose_limit(tests)
        unfit += statistics.is_unfit(first, tests)
    print(f"of 20 splits, {covered} include 0.5, {alarms} count a passage, and {unfit} are unfit")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("notes", type=Path)
    parser.add_argument("out", type=Path)
    options = parser.parse_args()
    out = options.out.resolve()
    secrets, held_out = prepare(read_notes(options.notes), out)
    fedtrain(out, "run", "federation.yaml", "--out=run", *(f"--claim={s}={s}" for s in SITES))
    for epoch in EPOCHS:
        report_secrets(out, epoch, secrets)
    report_false_alarms(compare_held_out(out, held_out))


if __name__ == "__main__":
    main()
