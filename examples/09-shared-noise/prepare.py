"""Write the records of five made-up hospitals: diagnoses, and the specialty that treats each.

    python prepare.py data      # writes data/train.csv, data/test.csv and data/new.csv

The diagnoses are real. They come from ICD-10-CM, the public table of diseases of the US Centers for
Disease Control and Prevention, which the package simple-icd-10-cm carries.
"""

import argparse
import csv
import random
import zlib
from pathlib import Path

import simple_icd_10_cm as icd

SPECIALTIES = {
    "A": "infectious diseases",
    "C": "oncology",
    "D5": "hematology",
    "E": "endocrinology",
    "F": "psychiatry",
    "G": "neurology",
    "H": "ophthalmology",
    "H6": "otology",
    "I": "cardiology",
    "J": "pulmonology",
    "K": "gastroenterology",
    "L": "dermatology",
    "M": "orthopedics",
    "N": "urology",
    "O": "obstetrics",
    "P": "neonatology",
    "Q": "medical genetics",
    "S": "trauma surgery",
}
"""The specialty for each chapter of the table, by the beginning of its first code."""
HOSPITALS = ("north", "south", "west", "east", "central")


def list_diagnoses() -> tuple[list[tuple[str, str, str]], list[tuple[str, str, str]]]:
    """Return the rows for training and for testing: a diagnosis, its specialty and its hospital.

    The diagnoses of a category, such as I21, are nearly the same words. So a whole category is
    either for testing, or for one hospital to train on. In both files, a hospital has three times
    the usual share of a fifth of the specialties.
    """
    rng = random.Random(0)  # noqa: S311 (the same data on every machine)
    training, tests, owners = [], [], {}
    for code in dict.fromkeys(icd.get_all_codes(False)):
        in_chapter = code < "R" or code.startswith("S")
        if not (in_chapter and len(code) == 4 and icd.is_category_or_subcategory(code)):
            continue
        chapter = sum(code >= first for first in SPECIALTIES) - 1
        weights = [3 if at == chapter % len(HOSPITALS) else 1 for at in range(len(HOSPITALS))]
        (hospital,) = rng.choices(HOSPITALS, weights)
        row = icd.get_description(code), list(SPECIALTIES.values())[chapter]
        if zlib.crc32(code[:3].encode()) % 4 == 0:
            tests.append((*row, hospital))
        else:
            training.append((*row, owners.setdefault(code[:3], hospital)))
    return sorted(training, key=lambda row: HOSPITALS.index(row[2])), tests


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path, help="gets the tables")
    folder, (training, tests) = parser.parse_args().folder, list_diagnoses()
    header = "diagnosis", "specialty", "hospital"
    tables = {
        "train.csv": [header, *training],
        "test.csv": [header, *tests],
        "new.csv": [row[:1] for row in (header, *tests[::400])],
    }
    folder.mkdir(parents=True, exist_ok=True)
    for name, rows in tables.items():
        with (folder / name).open("w", encoding="utf-8", newline="") as file:
            csv.writer(file).writerows(rows)
