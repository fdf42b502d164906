"""Measures how the time and the peak memory of tokenizing grow with the number of records.

python -m benchmarks.records csv 2000 20000
"""

import csv
import json
import resource
import sys
import tempfile
import time
from pathlib import Path

from transformers import AutoTokenizer

from fedtrain.recipes.data import DataOptions, prepare
from fedtrain.recipes.sft.encoder import ExampleEncoder


def write_records(path: Path, count: int) -> None:
    with path.open("w", newline="") as file:
        if path.suffix == ".csv":
            file.write("prompt,completion\r\n")
        for number in range(count):
            record = {"prompt": f"Case {number}: " + "fever and cough, " * 20, "completion": "flu"}
            if path.suffix == ".csv":
                csv.writer(file).writerow(record.values())
            else:
                print(json.dumps(record), file=file)


def main(extension: str, *counts: str) -> None:
    tokenizer = AutoTokenizer.from_pretrained("HuggingFaceTB/SmolLM2-135M-Instruct")
    for count in sorted(map(int, counts)):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            write_records(folder / f"train.{extension}", count)
            start = time.process_time()
            options = DataOptions(files=("train.*",))
            prepare(folder, options, ExampleEncoder(tokenizer, options), folder / "cache")
            seconds = time.process_time() - start
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
        print(f"{count} records: {seconds:.1f} processor seconds, peak memory {peak:.0f} MiB")


if __name__ == "__main__":
    main(*sys.argv[1:])
