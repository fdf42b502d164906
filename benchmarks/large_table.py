"""What it costs to read a table with labels and people, and to fetch a step from a large corpus.

    python -m benchmarks.large_table read [--records 20000]
    python -m benchmarks.large_table steps
    python -m benchmarks.large_table short --file banking77/train.csv

To measure a release, put its folder `trainer` first in PYTHONPATH. All times are CPU times without
imports. Except for `short`, the tokenizer only looks up words, and so is very cheap.
"""

import argparse
import contextlib
import csv
import itertools
import json
import multiprocessing
import os
import random
import resource
import shutil
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import tokenizers
from blake3 import blake3
from transformers import AutoTokenizer, PreTrainedTokenizerFast

from fedtrain.contract import VERSION
from fedtrain.recipes.data import DataOptions, Encoded, Encoder, Split, preparation
from fedtrain.recipes.data.tokenizing import TokenizePass
from fedtrain.recipes.sft.encoder import ExampleEncoder
from fedtrain.recipes.sft.reader import ExampleReader
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.text_classification.encoder import LabeledTextEncoder
from fedtrain.recipes.text_classification.reader import LabeledText, LabeledTextReader
from fedtrain.recipes.text_classification.settings import ClassifierSettings
from fedtrain.recipes.training.batches import RoundBatches

LABELS = ["flu", "cold", "gout"]
SHORT_WORDS = [f"w{number:02}" for number in range(100)]
LONG_WORDS = [word * 33 for word in SHORT_WORDS]
TABLE = DataOptions(files=("table.csv",), max_length=512, columns={"patient": "mrn"}, hold_out=0.05)
SHARDS = DataOptions(files=("*.jsonl",), max_length=512)
SHARD_RECORDS = 4000
STEPS = 20


def create_tokenizer() -> Any:
    vocabulary = {word: at for at, word in enumerate(["<eos>", "?", *SHORT_WORDS, *LONG_WORDS])}
    backend = tokenizers.Tokenizer(tokenizers.models.WordLevel(vocabulary, "?"))
    backend.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    kind: Any = PreTrainedTokenizerFast  # Its constructor has no annotations.
    return kind(tokenizer_object=backend, eos_token="<eos>")


class CountingEncoder(LabeledTextEncoder):
    """Notes which process tokenizes each record, and is interrupted after `limit` records."""

    def __init__(self, records: int, limit: int | None = None) -> None:
        reader = LabeledTextReader(TABLE, ClassifierSettings.create(labels=LABELS))
        super().__init__(reader, create_tokenizer())
        self._limit = limit
        self._count = multiprocessing.Value("i")
        self._pids = multiprocessing.RawArray("i", records)

    def encode(self, example: LabeledText) -> Encoded:
        with self._count.get_lock():
            if self._count.value == self._limit:
                raise SystemExit
            self._pids[self._count.value] = os.getpid()
            self._count.value += 1
        return super().encode(example)

    def count_by_worker(self) -> Counter[int]:
        return Counter(self._pids[: self._count.value])


def write_table(folder: Path, records: int) -> None:
    """Each record has 4 kB, and a person about four records anywhere in the file."""
    chance = random.Random(0)
    with (folder / TABLE.files[0]).open("w") as file:
        file.write("mrn,label,text\n")
        for _ in range(records):
            text = " ".join(chance.choices(LONG_WORDS, k=40))
            file.write(f"{chance.randrange(records // 4)},{chance.choice(LABELS)},{text}\n")


def read(folder: Path, encoder: Encoder[Any, Any]) -> list[Split]:
    splits = preparation.prepare_splits(
        folder, encoder.options, encoder, folder / "cache", log=lambda _: None, workers=2
    )
    return [split for split in splits if split is not None]


def hash_splits(splits: list[Split]) -> str:
    digest = blake3()
    for records in (split.records for split in splits):
        digest.update(records.list_patients().tobytes())
        for index in range(len(records)):
            digest.update(json.dumps(records[index]).encode())
    return digest.hexdigest(8)


def measure_reading(folder: Path, records: int) -> str:
    write_table(folder, records)
    encoder = CountingEncoder(records)
    began = time.process_time()
    splits = read(folder, encoder)
    seconds = time.process_time() - began
    own, helper = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    shares = " and ".join(f"{count / records:.0%}" for count in encoder.count_by_worker().values())
    return (
        f"{records} records in {len(splits[0].stems)} pieces: {seconds:.1f} s and "
        f"{helper.ru_utime + helper.ru_stime:.1f} s for {shares} of them, "
        f"{max(own.ru_maxrss, helper.ru_maxrss) / 1024:.0f} MiB in the largest process, "
        f"digest {hash_splits(splits)}"
    )


def measure_resuming(folder: Path, records: int) -> str:
    write_table(folder, records)
    with contextlib.suppress(SystemExit):
        read(folder, CountingEncoder(records, limit=records * 9 // 10))
    encoder = CountingEncoder(records)
    digest = hash_splits(read(folder, encoder))
    share = encoder.count_by_worker().total() / records
    return f"after an interruption at 90%, {share:.0%} are left to tokenize, digest {digest}"


def measure_short_rows(folder: Path, source: Path) -> Iterator[str]:
    """One worker reads Banking77's short texts with a real tokenizer, for each of two recipes."""
    with source.open(newline="", encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    labels = sorted({row["category"] for row in rows})
    options = DataOptions(files=("*.csv",), max_length=512, columns={"patient": "mrn"})
    classifier = LabeledTextEncoder(
        LabeledTextReader(options, ClassifierSettings.create(labels=labels)),
        AutoTokenizer.from_pretrained("sentence-transformers/all-MiniLM-L6-v2"),
    )
    language_model = ExampleEncoder(
        ExampleReader(options, SFTSettings.create()),
        AutoTokenizer.from_pretrained("HuggingFaceTB/SmolLM2-135M-Instruct"),
    )
    cases: list[tuple[Encoder[Any, Any], list[str], int]] = [
        (classifier, ["text", "label"], 60_000),
        (language_model, ["prompt", "completion"], 10_000),
    ]
    for encoder, header, count in cases:
        (data := folder / header[0]).mkdir()
        with (data / "table.csv").open("w", newline="", encoding="utf-8") as file:
            writer = csv.writer(file)
            writer.writerow(["mrn", *header])
            for number, row in zip(range(count), itertools.cycle(rows)):
                writer.writerow([number * 7 % 15013, f"{row['text']} {number}", row["category"]])
        began = time.process_time()
        split, _ = preparation.prepare_splits(
            data, options, encoder, folder / "cache", log=lambda _: None, workers=1
        )
        seconds = time.process_time() - began
        assert split is not None
        files = sorted(path for stem in split.stems for path in stem.parent.glob("kept.*"))
        digest = blake3(b"".join(path.read_bytes() for path in files)).hexdigest(8)
        yield f"{count:,} rows of {' and '.join(header)}: {seconds:.2f} s, token files {digest}"


def link_shards(folder: Path, records: int) -> Split:
    """Tokenize one shard. The others, and their entries in the cache, are hard links to it."""
    chance = random.Random(0)
    texts = (" ".join(chance.choices(SHORT_WORDS, k=200)) for _ in range(SHARD_RECORDS))
    shard = folder / "0.jsonl"
    shard.write_text("".join(json.dumps({"text": text}) + "\n" for text in texts))
    encoder = ExampleEncoder(ExampleReader(SHARDS, SFTSettings.create()), create_tokenizer())
    (first,) = read(folder, encoder)
    entry = first.stems[0].parents[1]
    settings = blake3(TokenizePass(folder, SHARDS, encoder).describe().encode()).hexdigest()
    for number in range(1, records // SHARD_RECORDS):
        name = f"{number}.jsonl"
        os.link(shard, folder / name)
        key = preparation._name_entry(settings, [name], {name: first.hashed.digests[shard.name]})
        shutil.copytree(entry, entry.with_name(key), copy_function=os.link)
    return read(folder, encoder)[0]


def measure_steps(folder: Path, records: int) -> str:
    split = link_shards(folder, records)
    steps = iter(RoundBatches(records=split.records, count=10**6, batch_size=128, seed=0, world=8))
    list(itertools.islice(steps, 100))  # enough to meet each of a thousand pieces
    events = Counter[str]()
    sys.addaudithook(lambda event, _: events.update([event]))
    seconds = []
    for _ in range(5):
        began = time.process_time()
        list(itertools.islice(steps, STEPS))
        seconds.append((time.process_time() - began) / STEPS)
    return (
        f"a step from {len(split.records)} records takes {1000 * statistics.median(seconds):.1f} "
        f"ms, and opens {events['open'] / STEPS / len(seconds):g} files"
    )


def run(measure: Callable[[Path, int], str], records: int) -> None:
    """Measure in a new process, which has its own peak of memory."""
    with (
        tempfile.TemporaryDirectory() as folder,
        ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool,
    ):
        print(f"{VERSION}: {pool.submit(measure, Path(folder), records).result()}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large_table", description=__doc__)
    parser.add_argument("part", choices=["read", "steps", "short"])
    parser.add_argument("--records", type=int, default=20_000, help="in the table")
    parser.add_argument("--file", type=Path, help="for short: the training file of Banking77")
    options = parser.parse_args()
    os.environ["TOKENIZERS_PARALLELISM"] = "false"  # as with several workers
    if options.part == "read":
        run(measure_reading, options.records // 10)
        run(measure_reading, options.records)
        run(measure_resuming, options.records)
    elif options.part == "short":
        with tempfile.TemporaryDirectory() as folder:
            print("\n".join(measure_short_rows(Path(folder), options.file)))
    else:
        run(measure_steps, 40_000)
        run(measure_steps, 4_000_000)


if __name__ == "__main__":
    main()
