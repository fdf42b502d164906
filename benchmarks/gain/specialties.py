"""Trains the language model of `make run` together, alone and pooled, and judges the differences.

    python -m benchmarks.gain --work FOLDER

Each training stops when its validation accuracy has levelled off, or after five epochs. Its best
model is then tested once. If you interrupt the command, run it again to resume.
"""

import argparse
import csv
import datetime
import random
import runpy
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import simple_icd_10_cm as icd
import yaml

from benchmarks import page
from benchmarks.shared_noise.runs import read_status, run_training
from fedoperator.cli import main as command
from fedoperator.verdicts import gain
from fedoperator.verdicts.measured import Measured

EXAMPLE = Path(__file__).parents[2] / "examples" / "02-lora-llm"
_PREPARE = runpy.run_path(str(EXAMPLE / "prepare.py"))
SPECIALTIES: Mapping[str, str] = _PREPARE["SPECIALTIES"]
HOSPITALS: Mapping[str, str] = _PREPARE["HOSPITALS"]
HELD_OUT = {"test": 400, "validation": 200}
EPOCHS = 5
ROUNDS_PER_EPOCH = 8
ROUNDS_PER_EVALUATION = 4
PATIENCE = 3
_TIMEOUT = 6 * 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """How many epochs a training ran, after how many it was best, and that model's test scores."""

    epochs: float
    best_epoch: float
    scores: dict[str, float]


def split_codes() -> dict[str, list[str]]:
    """The codes of each hospital, and those for validation and testing.

    The diagnoses of a category are nearly the same words, so no category is in two of the parts
    for training, validation and testing. The hospitals are as one-sided as in the example.
    """
    rng = random.Random(0)
    categories: dict[str, list[str]] = {}
    for code in icd.get_all_codes(False):
        if code[0] in SPECIALTIES and len(code) == 4 and icd.is_category_or_subcategory(code):
            categories.setdefault(code[:3], []).append(code)
    remaining = rng.sample(list(categories.values()), len(categories))
    parts: dict[str, list[str]] = {name: [] for name in (*HELD_OUT, *HOSPITALS)}
    for name, size in HELD_OUT.items():
        while len(parts[name]) < size:
            parts[name] += remaining.pop()[: size - len(parts[name])]
    for code in (code for category in remaining for code in category):
        parts[_PREPARE["choose_hospital"](code, rng)].append(code)
    return parts


def write_data(work: Path, parts: Mapping[str, list[str]]) -> None:
    """Those who train have the validation records as test.csv, and never see the test set."""
    training = {name: parts[name] for name in HOSPITALS}
    training["pooled"] = [code for codes in training.values() for code in codes]
    for name, codes in training.items():
        write_table(work / "data" / name / "train.csv", codes)
        write_table(work / "data" / name / "test.csv", parts["validation"])
    write_table(work / "data" / "test" / "test.csv", parts["test"])


def write_table(file: Path, codes: Sequence[str]) -> None:
    if file.exists():
        return
    file.parent.mkdir(parents=True, exist_ok=True)
    rows = [(icd.get_description(code), SPECIALTIES[code[0]]) for code in codes]
    with (partial := file.with_name("partial")).open("w", encoding="utf-8", newline="") as table:
        csv.writer(table).writerows([("diagnosis", "specialty"), *rows])
    partial.rename(file)


def make_spec(participants: Sequence[str]) -> dict[str, Any]:
    """The example's model and recipe. Its accuracy needs no generated answers, which are slow."""
    example = yaml.safe_load((EXAMPLE / "federation.yaml").read_text())["spec"]
    spec = {name: example[name] for name in ("pods", "model", "recipe", "adapters")}
    del spec["recipe"]["steps"], spec["recipe"]["maxNewTokens"]
    spec["recipe"]["epochs"] = 1 / ROUNDS_PER_EPOCH
    spec["participants"] = [{"name": name, "data": {"claimName": name}} for name in participants]
    return spec


def train_until_level(name: str, participants: Sequence[str], work: Path, epochs: float) -> Path:
    """Return the run's folder, which has the model that was best on the validation records."""
    evaluator = {"name": "validation", "data": {"claimName": "validation"}}
    spec = make_spec(participants) | {
        "rounds": round(epochs * ROUNDS_PER_EPOCH),
        "quorum": {"minimum": len(participants)},
        "evaluation": {"evaluator": evaluator, "every": ROUNDS_PER_EVALUATION},
        "stop": {"metric": "accuracy", "patience": PATIENCE},
        "keep": {"best": 1, "metric": "accuracy"},
    }
    claims = [f"--claim={one}={work / 'data' / one}" for one in participants]
    claims.append(f"--claim=validation={work / 'data' / 'pooled'}")
    return run_training(work, name, spec, claims, timeout=_TIMEOUT)


def train(name: str, participants: Sequence[str], work: Path, epochs: float) -> Result:
    out = train_until_level(name, participants, work, epochs)
    status = read_status(out)
    assert status.best is not None
    assert status.global_model is not None
    return Result(
        epochs=status.global_model.round / ROUNDS_PER_EPOCH,
        best_epoch=status.best.round / ROUNDS_PER_EPOCH,
        scores=score_on_test_set(out, status.best.round),
    )


def score_on_test_set(out: Path, number: int) -> dict[str, float]:
    """Merge that round's adapter, since `model.from` can only take a training's last model."""
    work, model = out.parent, out.with_name(f"{out.name}-best")
    if not model.exists():
        flags = [f"--round={number}", "--merge", "--dtype=fp32"]
        code = command.main(["export", str(out), str(model), *flags])
        assert code == 0
    spec = make_spec(["test"]) | {"rounds": 0, "model": {"base": {"claimName": "best"}}}
    del spec["adapters"], spec["recipe"]["loraLayers"], spec["recipe"]["data"]["files"]
    claims = [f"--claim=test={work / 'data' / 'test'}", f"--claim=best={model}"]
    status = read_status(run_training(work, f"{out.name}-test", spec, claims, timeout=_TIMEOUT))
    return {name: status.metrics[name] for name in ("accuracy", "loss")}


def format_table(results: Mapping[str, Result], sizes: Mapping[str, int]) -> str:
    """A row for each training, with the verdict on the shared model when compared with it."""
    rows = [
        "| | Records | Epochs | Best after | Accuracy | Loss | Verdict | Lead, 95% interval |",
        "|---|---|---|---|---|---|---|---|",
    ]
    records = dict.fromkeys(("together", "alone"), HELD_OUT["test"])
    for name, one in results.items():
        verdict = lead = ""
        if name != "together":
            shared = results["together"].scores
            judged = gain.judge(Measured(together=shared, alone=one.scores, records=records))
            assert judged is not None, "both models have an accuracy"
            assert judged.interval is not None, "the number of test records is known"
            low, high = judged.interval
            verdict, lead = judged.verdict.value, f"{100 * low:+.1f} to {100 * high:+.1f} points"
        progress = f"{sizes[name]} | {one.epochs:g} | {one.best_epoch:g}"
        scores = f"{one.scores['accuracy']:.3f} | {one.scores['loss']:.3f}"
        rows.append(f"| {name} | {progress} | {scores} | {verdict} | {lead} |")
    return "\n".join(rows)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--work", type=Path, required=True, metavar="FOLDER", help="keeps the data and the runs"
    )
    parser.add_argument("--epochs", type=float, default=EPOCHS, help="train at most this long")
    options = parser.parse_args()
    work = options.work.resolve() / f"{options.epochs:g}-epochs"  # no other length reuses its tests
    parts = split_codes()
    write_data(work, parts)
    began, today = page.machine(), datetime.datetime.now(datetime.UTC).date()
    results = {"together": train("together", list(HOSPITALS), work, options.epochs)}
    for name in (*HOSPITALS, "pooled"):
        results[name] = train(name, [name], work, options.epochs)
    sizes = {name: len(parts[name]) for name in HOSPITALS}
    sizes |= dict.fromkeys(("together", "pooled"), sum(sizes.values()))
    heading = [f"# Together, alone and pooled, {today}", began, page.versions(["torch", "peft"])]
    page.write(f"{today}-gain.md", [*heading, format_table(results, sizes)])
