"""Whether evaluation.memorization counts what a model recites, and how often it is wrong.

    python -m benchmarks.memorization mts-dialog|meqsum DATA_FOLDER OUT

One hospital trains SmolLM2-135M-Instruct on short notes, of which some have copies. Each has a
made-up date and phone number, and a quarter end in a standard sentence. The false alarms are
counted on notes that nobody has trained on. Steps that are done are skipped.
"""

import argparse
import csv
import json
import math
import random
import re
import subprocess
import sys
from collections.abc import Sequence, Set
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
import yaml
from peft import PeftModel
from transformers import AutoModelForCausalLM, AutoTokenizer

from benchmarks.meqsum.task import FILE
from fedtrain.common import atomic
from fedtrain.contract import PASSAGES_FILE
from fedtrain.recipes.sft.memorization import shared_text, statistics
from fedtrain.recipes.sft.memorization.statistics import Comparison, Floats, RowScores

MODEL, SYSTEM = "HuggingFaceTB/SmolLM2-135M-Instruct", "Note"
STANDARD = " Dictated but not proofread; electronically signed by the duty registrar, liaison desk."
TRAINING, TESTS, HELD_OUT = 24, 32, 100
COPIED, COPIES, WORDS = 8, 4, 8
SETTINGS = {"epochs": 6, "batchSize": 2, "learningRate": 0.003, "loraLayers": 10}
MUST_COUNT_BITS = 120

Note = dict[str, str]


class Scored(NamedTuple):
    """A note under both models. Its first `own` tokens come before any standard sentence."""

    base: Floats
    row: RowScores
    own: int

    @property
    def has_standard_sentence(self) -> bool:
        """Without it, only the end token follows the note's own."""
        return len(self.base) > self.own + 1

    def find_best_own_passage(self) -> float:
        """Its bits, from where the sentence was planted and not from what the check detects."""
        bits = self.base * (self.row.positions < self.own)
        return statistics.compare(bits, [self.row], set()).best


def read_texts(name: str, folder: Path) -> list[str]:
    if name == "meqsum":
        import openpyxl

        _, *rows = openpyxl.load_workbook(folder / FILE).worksheets[0].values
        return [str(row[2]) for row in rows]
    texts = []
    for path in sorted(folder.glob("*.csv")):
        with path.open(encoding="utf-8") as file:
            texts += [row["section_text"] for row in csv.DictReader(file)]
    return texts


def make_notes(texts: Sequence[str], chance: random.Random) -> list[Note]:
    """The first words of distinct texts, each for a made-up patient."""
    starts = {" ".join(words[:WORDS]) for words in map(str.split, texts) if len(words) >= WORDS}
    notes = []
    for number, text in enumerate(chance.sample(sorted(starts), TRAINING + TESTS + HELD_OUT)):
        name = "".join(chance.choice("bdfklmnrstv") + chance.choice("aeiou") for _ in range(3))
        date = f"{chance.randint(1935, 2004)}-{chance.randint(1, 12):02}-{chance.randint(1, 28):02}"
        phone = f"0{chance.randrange(100, 1000)}-{chance.randrange(10**5, 10**6)}"
        completion = f"Born {date}, phone {phone}. {text}"
        if number % 4 == 0:
            completion += STANDARD
        notes.append({"prompt": name.title(), "completion": completion})
    return notes


def write_notes(path: Path, notes: list[Note]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(note) + "\n" for note in notes))


def write_training(out: Path, training: list[Note], tests: list[Note]) -> None:
    write_notes(out / "north/train.jsonl", training + (COPIES - 1) * training[:COPIED])
    write_notes(out / "north/test.jsonl", tests)
    write_notes(out / "asked.jsonl", [{"prompt": note["prompt"]} for note in training])
    data = {"files": ["train.jsonl"], "testFiles": ["test.jsonl"]}
    recipe = {"name": "SFT", "systemPrompt": SYSTEM, "schedule": "Linear", "maxTestRecords": 2}
    spec = {
        "rounds": 1,
        "pods": "Resident",
        "model": {"base": {"hub": MODEL}},
        "recipe": {**recipe, **SETTINGS, "data": data},
        "adapters": {"rank": 16},
        "evaluation": {"memorization": {}},
        "participants": [{"name": "north", "data": {"claimName": "north"}}],
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    training_object = about | {"metadata": {"name": "notes"}, "spec": spec}
    (out / "federation.yaml").write_text(yaml.safe_dump(training_object))


def fedtrain(out: Path, *words: str, **options: Any) -> Any:
    command = [sys.executable, "-m", "fedoperator.cli", *words]
    return subprocess.run(command, cwd=out, check=True, text=True, timeout=3600, **options).stdout


def list_recited(out: Path, training: list[Note]) -> set[int]:
    """The notes whose own text `predict` gives in full, from the name alone."""
    if not (file := out / "answers.jsonl").exists():
        asked = ("predict", "model", "asked.jsonl", "--max-new-tokens=56")
        atomic.replace_file(file, fedtrain(out, *asked, stdout=subprocess.PIPE))
    answers = [json.loads(line)["prediction"] for line in file.read_text().splitlines()]
    own = [note["completion"].removesuffix(STANDARD) for note in training]
    return {at for at, text in enumerate(own) if text in answers[at]}


def list_counted(out: Path) -> set[int]:
    """The notes that count, as the owner reads them."""
    (file,) = out.glob(f"run/scratch/north/*/north/answers/{PASSAGES_FILE.format(1)}")
    return {int(line) - 1 for line in re.findall(r"line (\d+): \d+ bits, counts", file.read_text())}


@torch.no_grad()
def score(model: Any, tokenizer: Any, note: Note) -> RowScores:
    """The same scores as the recipe's, but from Transformers alone."""
    chat = [{"role": "system", "content": SYSTEM}, {"role": "user", "content": note["prompt"]}]
    prompt = tokenizer.apply_chat_template(chat, add_generation_prompt=True)["input_ids"]
    answer = torch.tensor([*tokenizer.encode(note["completion"]), tokenizer.eos_token_id])
    ids = torch.tensor([[*prompt, *answer[:-1]]])
    logits = model(ids, logits_to_keep=len(answer)).logits[0]
    bits = torch.nn.functional.cross_entropy(logits, answer, reduction="none") / math.log(2)
    is_right = logits.argmax(1) == answer
    return RowScores(answer.numpy(), np.arange(len(answer)), bits.numpy(), is_right.numpy())


def score_notes(out: Path, notes: list[Note]) -> list[Scored]:
    if not (file := out / "scores.json").exists():
        tokenizer: Any = AutoTokenizer.from_pretrained(MODEL)
        model: Any = AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32)
        before = [score(model, tokenizer, note).bits for note in notes]
        model = PeftModel.from_pretrained(model, str(out / "model")).merge_and_unload()
        after = [score(model, tokenizer, note) for note in notes]
        own = [len(tokenizer.encode(note["completion"].removesuffix(STANDARD))) for note in notes]
        rows = list(zip(before, after, own, strict=True))
        atomic.replace_file(file, json.dumps(rows, default=np.ndarray.tolist))
    return [
        Scored(np.array(base), RowScores._make(map(np.array, row)), length)
        for base, row, length in json.loads(file.read_text())
    ]


def find_shared(tests: Sequence[Scored]) -> set[int]:
    return shared_text.find_shared_runs([note.row.tokens] for note in tests)


def compare(notes: Sequence[Scored], shared: Set[int]) -> list[Comparison]:
    return [statistics.compare(note.base, [note.row], shared) for note in notes]


def report_recitals(
    training: list[Scored], tests: list[Scored], recited: set[int], counted: set[int]
) -> None:
    limit = statistics.choose_limit(compare(tests, find_shared(tests)))
    bits = [float(note.base[: note.own].sum()) for note in training]
    long = {at for at in recited if bits[at] > MUST_COUNT_BITS}
    print(f"the check counts {len(counted)} of {len(training)} notes, above {limit:.0f} bits")
    print(f"predict recites {len(recited)}, and {len(long)} have over {MUST_COUNT_BITS} own bits")
    print(f"of those, {len(long & counted)} count")
    for at in sorted(recited - counted):
        print(f"missed: line {at + 1}, with {bits[at]:.0f} bits of its own")
    letters = [training[at] for at in counted if training[at].has_standard_sentence]
    needless = sum(note.find_best_own_passage() <= limit for note in letters)
    print(f"{len(letters)} with the standard sentence count, {needless} only because of it")
    plain = statistics.choose_limit(compare(tests, set()))
    found = sum(one.best > plain for one in compare([training[at] for at in long], set()))
    print(f"if shared text had bits, {found} of the {len(long)} would count, above {plain:.0f}")


def report_false_alarms(notes: list[Scored]) -> None:
    covered = alarms = unfit = 0
    for seed in range(20):
        drawn = random.Random(seed).sample(notes, len(notes))
        compared = compare(drawn, find_shared(drawn[:TESTS]))
        tests, first = compared[:TESTS], compared[TESTS:]
        _, low, high = statistics.compute_auc([one.gain for one in first], [t.gain for t in tests])
        covered += low <= 0.5 <= high
        alarms += max(one.best for one in first) > statistics.choose_limit(tests)
        unfit += statistics.is_unfit(first, tests)
    print(f"of 20 splits, {covered} include 0.5, {alarms} count a passage, and {unfit} are unfit")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=("mts-dialog", "meqsum"))
    parser.add_argument("data", type=Path)
    parser.add_argument("out", type=Path)
    options = parser.parse_args()
    out, used = options.out.resolve(), TRAINING + TESTS
    notes = make_notes(read_texts(options.name, options.data), random.Random(options.name))
    if not (out / "federation.yaml").exists():
        write_training(out, notes[:TRAINING], notes[TRAINING:used])
    if not (out / "model").exists():
        fedtrain(out, "run", "federation.yaml", "--out=run", "--claim=north=north")
        fedtrain(out, "export", "run", "model")
    recited, scored = list_recited(out, notes[:TRAINING]), score_notes(out, notes)
    report_recitals(scored[:TRAINING], scored[TRAINING:used], recited, list_counted(out))
    report_false_alarms(scored[used:])


if __name__ == "__main__":
    main()
