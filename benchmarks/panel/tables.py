"""Reads the panel's public data sets, each from its own folder.

- `banking77` (Casanueva et al. 2020, CC BY 4.0) is the folder `banking_data` of
  github.com/PolyAI-LDN/task-specific-datasets.
- `clinc150` (Larson et al. 2019, CC BY 3.0) has `data_full.json` of github.com/clinc/oos-eval.
- `nusax` (Winata et al. 2023, CC BY-SA 4.0) is `datasets/sentiment/english` of
  github.com/IndoNLP/nusax.
- `mts-dialog` (Ben Abacha et al. 2023, CC BY 4.0) is `Main-Dataset` of
  github.com/abachaa/MTS-Dialog.
- `ncbi-disease` (Doğan et al. 2014) has the files that `benchmarks.labeling.ncbi` describes.

The diagnoses need no folder, because the package simple-icd-10-cm has them.
"""

import csv
import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import simple_icd_10_cm as icd

from benchmarks.gain import specialties


class Record(NamedTuple):
    text: str
    label: str


class Table(NamedTuple):
    train: list[Record]
    test: list[Record]


def read_banking(data: Path) -> Table:
    train = _read_csv(data / "banking77" / "train.csv", "text", "category")
    test = _read_csv(data / "banking77" / "test.csv", "text", "category")
    return Table(train, test)


def read_clinc(data: Path) -> Table:
    parts = json.loads((data / "clinc150" / "data_full.json").read_bytes())
    train = [Record(*pair) for pair in parts["train"]]
    test = [Record(*pair) for pair in parts["test"]]
    return Table(train, test)


def read_reviews(data: Path) -> Table:
    train, validation, test = (
        _read_csv(data / "nusax" / f"{part}.csv", "text", "label")
        for part in ("train", "valid", "test")
    )
    return Table(train + validation, test)


def read_sections(data: Path) -> Table:
    """The sections of clinical notes, with their headers as labels."""
    folder, columns = data / "mts-dialog", ("section_text", "section_header")
    train = _read_csv(folder / "MTS-Dialog-TrainingSet.csv", *columns)
    test = _read_csv(folder / "MTS-Dialog-TestSet-1-MEDIQA-Chat-2023.csv", *columns)
    test += _read_csv(folder / "MTS-Dialog-TestSet-2-MEDIQA-Sum-2023.csv", *columns)
    return Table(train, test)


def read_diagnoses(_: Path) -> Table:
    """The tutorial's kind of table. No category of diagnoses is in both parts."""
    parts = {
        name: [Record(icd.get_description(code), specialties.SPECIALTIES[code[0]]) for code in own]
        for name, own in specialties.split_codes().items()
    }
    return Table([one for name in specialties.HOSPITALS for one in parts[name]], parts["test"])


def write_csv(file: Path, heads: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("w", encoding="utf-8", newline="") as table:
        csv.writer(table).writerows([heads, *rows])


def _read_csv(file: Path, text: str, label: str) -> list[Record]:
    with file.open(encoding="utf-8", newline="") as table:
        return [Record(row[text].strip(), row[label]) for row in csv.DictReader(table)]
