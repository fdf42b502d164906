"""Compares `fedtrain predict` for a classifier with Transformers' pipeline, in time and memory.

    python -m benchmarks.predict banking77/test.csv

Both run in this process, on one thread and in the same dtype. The times are processor times, with
loading the model but without importing the libraries. The classifier's head is untrained, which
makes no difference to them.
"""

import contextlib
import csv
import resource
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch
import transformers

from benchmarks import page
from fedtrain.files import hub_download
from fedtrain.recipes.prediction import program
from fedtrain.recipes.training.loading import has_fast_bf16

ENCODER = "sentence-transformers/all-MiniLM-L6-v2"


def save_classifier(folder: Path, **config: Any) -> Path:
    base, _ = hub_download.fetch(ENCODER, None, None, early=False)
    auto = transformers.AutoModelForSequenceClassification
    auto.from_pretrained(base, num_labels=77, **config).save_pretrained(folder)
    transformers.AutoTokenizer.from_pretrained(base).save_pretrained(folder)
    return folder


def write_texts(path: Path, texts: Sequence[str], copies: int = 1) -> Path:
    with path.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["text"])
        writer.writerows([text] for _ in range(copies) for text in texts)
    return path


def predict(model: Path, file: Path, *flags: str) -> None:
    with file.with_suffix(".out").open("w") as out, contextlib.redirect_stdout(out):
        if program.main([str(model), str(file), "--text=text", *flags]):
            sys.exit(1)


def run_pipeline(task: Any, model: Path, inputs: Sequence[object], **options: Any) -> None:
    dtype = torch.bfloat16 if has_fast_bf16() else torch.float32
    pipeline: Any = transformers.pipeline(task, str(model), dtype=dtype)
    pipeline(inputs, batch_size=32, **options)


def compare(name: str, count: int, *works: Callable[[], None]) -> str:
    rates = []
    for work in works:
        began = time.process_time()
        work()
        rates.append(count / (time.process_time() - began))
    ours, theirs = rates
    return f"| {name} | {count:,} | {ours:.3g} | {theirs:.3g} | {ours / theirs:.2f} |"


def measure_memory(folder: Path, texts: Sequence[str]) -> None:
    """With one layer, to save time. Loading the model a second time would raise the peak."""
    model, file = save_classifier(folder / "shallow", num_hidden_layers=1), folder / "copies.csv"
    flags = program.parse_flags([str(model), str(write_texts(file, texts)), "--text=text"])
    predictor = program.load_predictor(flags, folder)
    for copies in (1, 10):
        with file.with_suffix(".out").open("w") as out:
            program.predict_file(predictor, write_texts(file, texts, copies), out)
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
        print(f"{copies * len(texts):,} rows: peak of {peak:.0f} MiB", flush=True)


def main(folder: Path, source: Path) -> None:
    torch.set_num_threads(1)
    with source.open(newline="") as file:
        texts = [row["text"] for row in csv.DictReader(file)]
    print(page.machine(), "bfloat16" if has_fast_bf16() else "float32")
    measure_memory(folder, texts)  # The peak never falls, so this comes first.
    print("| Model | Records | predict, records/s | pipeline, records/s | Ratio |")
    compare_classification(folder, texts)


def compare_classification(folder: Path, texts: Sequence[str]) -> None:
    model, table = save_classifier(folder / "classifier"), write_texts(folder / "all.csv", texts)
    theirs = partial(run_pipeline, "text-classification", model, texts, truncation=True)
    print(compare(ENCODER, len(texts), partial(predict, model, table), theirs), flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary), Path(sys.argv[1]))
