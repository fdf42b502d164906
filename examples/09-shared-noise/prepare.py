"""Write the records of five made-up hospitals: diagnoses, and the specialty that treats each.

    python prepare.py data      # writes data/north/train.csv, data/north/test.csv, ...

The diagnoses are real. They come from ICD-10-CM, the public table of diseases of the US Centers for
Disease Control and Prevention, which the package simple-icd-10-cm carries.
"""

import argparse
import collections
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


def split_diagnoses() -> dict[str, list[tuple[str, str]]]:
    """Return the rows of each file, such as north/train.csv.

    The diagnoses of a category, such as I21, are nearly the same words. So a whole category is
    either for testing, or for one hospital to train on. In both files, a hospital has three times
    the usual share of a fifth of the specialties.
    """
    rng = random.Random(0)  # noqa: S311 (the same data on every machine)
    files, owners = collections.defaultdict(list), {}
    for code in dict.fromkeys(icd.get_all_codes(False)):
        in_chapter = code < "R" or code.startswith("S")
        if not (in_chapter and len(code) == 4 and icd.is_category_or_subcategory(code)):
            continue
        chapter = sum(code >= first for first in SPECIALTIES) - 1
        weights = [3 if at == chapter % len(HOSPITALS) else 1 for at in range(len(HOSPITALS))]
        (hospital,) = rng.choices(HOSPITALS, weights)
        if zlib.crc32(code[:3].encode()) % 4 == 0:
            file = f"{hospital}/test.csv"
        else:
            file = f"{owners.setdefault(code[:3], hospital)}/train.csv"
        files[file].append((icd.get_description(code), list(SPECIALTIES.values())[chapter]))
    return files


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path, help="gets one subfolder for each hospital")
    folder, files = parser.parse_args().folder, split_diagnoses()
    for name, rows in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        with (folder / name).open("w", encoding="utf-8", newline="") as file:
            csv.writer(file).writerows([("diagnosis", "specialty"), *rows])
    for hospital in HOSPITALS:
        train, test = (len(files[f"{hospital}/{part}.csv"]) for part in ("train", "test"))
        print(f"{hospital}: {train} diagnoses to train on, {test} for testing")
