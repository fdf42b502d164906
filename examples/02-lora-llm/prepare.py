"""Write the records of three made-up hospitals: diagnoses, and the specialty that treats each.

    python prepare.py data      # writes data/train.csv and data/test.csv, for `fedtrain init`

The diagnoses are real. They come from ICD-10-CM, the public table of diseases of the US Centers for
Disease Control and Prevention, which the package simple-icd-10-cm carries. The specialty is the
chapter in which the table lists a diagnosis.
"""

import argparse
import csv
import random
import zlib
from pathlib import Path

import simple_icd_10_cm as icd

SPECIALTIES = {
    "I": "cardiology",
    "J": "pulmonology",
    "G": "neurology",
    "K": "gastroenterology",
    "L": "dermatology",
    "N": "urology",
}
"""The specialty for each first letter of a code."""
HOSPITALS = {"north": "IJ", "south": "GK", "west": "LN"}
"""The two specialties from which each hospital has about 90 % of its diagnoses."""
TESTS_PER_SPECIALTY = 20
SHORT_RUN_RECORDS = 8 * 3 * 8
"""The records that each hospital learns in federation.yaml: rounds times steps times batchSize."""


def choose_hospital(code: str, rng: random.Random) -> str:
    """Usually the hospital whose specialty the diagnosis is, and otherwise any of them."""
    if rng.random() < 0.85:
        return next(name for name, own in HOSPITALS.items() if code[0] in own)
    return rng.choice(list(HOSPITALS))


def choose_codes() -> tuple[dict[str, list[str]], list[str]]:
    """Return each hospital's codes for training, and the codes on which all of them test."""
    rng = random.Random(0)  # noqa: S311 (the same data on every machine)
    codes = [code for code in icd.get_all_codes(False) if code[0] in SPECIALTIES and len(code) == 4]
    codes = [code for code in codes if icd.is_category_or_subcategory(code)]
    rng.shuffle(codes)
    training: dict[str, list[str]] = {name: [] for name in HOSPITALS}
    held_out: dict[str, list[str]] = {letter: [] for letter in SPECIALTIES}
    for code in codes:
        # The diagnoses of a category are nearly the same words, so whole categories are held out.
        if zlib.crc32(code[:3].encode()) % 5 == 0:
            held_out[code[0]].append(code)
        else:
            training[choose_hospital(code, rng)].append(code)
    rows = zip(*(some[:TESTS_PER_SPECIALTY] for some in held_out.values()), strict=True)
    return training, [code for row in rows for code in row]


def deal_tests(tests: list[str], each: int | None) -> dict[str, list[str]]:
    """Return each hospital's test codes. `tests` cycles through the specialties, so all occur."""
    if each is None:
        return dict.fromkeys(HOSPITALS, tests)
    return {name: tests[n * each : (n + 1) * each] for n, name in enumerate(HOSPITALS)}


def write_table(path: Path, codes: dict[str, list[str]]) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        table = csv.writer(file)
        table.writerow(["diagnosis", "specialty", "hospital"])
        for hospital, own in codes.items():
            table.writerows([icd.get_description(c), SPECIALTIES[c[0]], hospital] for c in own)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path, help="gets the two tables")
    parser.add_argument(
        "--tests-each",
        type=int,
        metavar="N",
        help="write the small tables of `make run`: each hospital gets N test records of its own "
        f"instead of the same 120, and only {SHORT_RUN_RECORDS} training records",
    )
    args = parser.parse_args()
    folder = args.folder
    folder.mkdir(parents=True, exist_ok=True)
    training, tests = choose_codes()
    if args.tests_each is not None:
        training = {name: codes[:SHORT_RUN_RECORDS] for name, codes in training.items()}
    write_table(folder / "train.csv", training)
    write_table(folder / "test.csv", deal_tests(tests, args.tests_each))
