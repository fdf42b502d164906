"""Measures the CPU time and the peak memory of reading and tokenizing n and 10 n records.

python -m benchmarks.records 2000
"""

import csv
import json
import multiprocessing
import resource
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, TextIO

from transformers import AutoTokenizer

from fedtrain.recipes.data import DataOptions, Encoder, prepare
from fedtrain.recipes.sft.encoder import ExampleEncoder
from fedtrain.recipes.text_classification.encoder import LabeledTextEncoder
from fedtrain.recipes.token_classification.encoder import TagEncoder
from fedtrain.recipes.token_classification.tags import Kinds
from fedtrain.recipes.token_classification.windows import WordClass

CHAT_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
ENCODER_MODEL = "sentence-transformers/all-MiniLM-L6-v2"


@cache
def load_tokenizer(model: str) -> Any:
    return AutoTokenizer.from_pretrained(model)


def create_chat_encoder(options: DataOptions) -> Encoder:
    return ExampleEncoder(load_tokenizer(CHAT_MODEL), options)


def create_label_encoder(options: DataOptions) -> Encoder:
    tokenizer = load_tokenizer(ENCODER_MODEL)
    return LabeledTextEncoder(tokenizer, options, ["cold", "flu"], {}, multi_label=False)


def create_tag_encoder(options: DataOptions) -> Encoder:
    classes = [WordClass(None), WordClass(0, begins=True), WordClass(0)]
    return TagEncoder(load_tokenizer(ENCODER_MODEL), options, Kinds(["symptom"], {}), classes)


def write_row(file: TextIO, text: str) -> None:
    csv.writer(file).writerow([text, "flu"])


def write_sentence(file: TextIO, text: str) -> None:
    lines = (f"{word}\t{'B-symptom' if word == 'fever' else 'O'}\n" for word in text.split())
    print("".join(lines), file=file)


def write_spans(file: TextIO, text: str) -> None:
    spans = [[at, at + 5, "symptom"] for at in range(len(text)) if text.startswith("fever", at)]
    print(json.dumps({"text": text, "spans": spans}), file=file)


@dataclass(frozen=True)
class Case:
    file: str
    header: str
    write_record: Callable[[TextIO, str], None]
    create_encoder: Callable[[DataOptions], Encoder]
    counts_people: bool = False


CASES = {
    "SFT, CSV": Case("a.csv", "prompt,completion\r\n", write_row, create_chat_encoder),
    "Classification, CSV": Case("a.csv", "text,label\r\n", write_row, create_label_encoder),
    "The same with `oneRecordPerPatient`": Case(
        "a.csv", "text,label\r\n", write_row, create_label_encoder, counts_people=True
    ),
    "Tagging, CoNLL": Case("a.conll", "", write_sentence, create_tag_encoder),
    "Tagging, JSONL with spans": Case("a.jsonl", "", write_spans, create_tag_encoder),
}


def measure(case: Case, count: int) -> tuple[float, float]:
    """Return the CPU seconds for `count` records, and this process's peak memory in MiB."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with (folder / case.file).open("w", newline="") as file:
            file.write(case.header)
            for number in range(count):
                case.write_record(file, f"Case {number} :" + " fever and cough ," * 10)
        options = DataOptions(
            files=(case.file,), max_length=512, one_record_per_patient=case.counts_people
        )
        encoder, start = case.create_encoder(options), time.process_time()
        records, _ = prepare(folder, options, encoder, folder / "cache", log=lambda _: None)
        seconds = time.process_time() - start
        assert len(records) == count
    return seconds, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def main(count: int = 2000) -> None:
    for model in (CHAT_MODEL, ENCODER_MODEL):
        load_tokenizer(model)
    sizes = f"{count:,} records | {10 * count:,}"
    print(f"| File | CPU time, {sizes} | Peak memory, {sizes} |")
    print("|---" * 5 + "|")
    for name, case in CASES.items():
        results = []
        for size in (count, 10 * count):
            # Each measurement gets its own process, because a process's peak never falls.
            with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
                results.append(pool.submit(measure, case, size).result())
        cells = [f"{s:.1f} s" for s, _ in results] + [f"{peak:.0f} MiB" for _, peak in results]
        print(f"| {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
