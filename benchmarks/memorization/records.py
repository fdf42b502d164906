"""Records that answer a made-up name with free text, or with a list of diagnoses."""

import csv
import random
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import simple_icd_10_cm as icd

KINDS = ("text", "english", "chinese")
STANDARD = " Dictated but not proofread; electronically signed by the duty registrar, liaison desk."
CHINESE = (
    *("艾滋病毒感染", "精神分裂症", "慢性乙型肝炎", "酒精依赖综合征"),
    *("二型糖尿病", "原发性高血压", "重度抑郁发作", "乳腺恶性肿瘤"),
    *("继发性肺结核", "支气管哮喘", "缺铁性贫血", "类风湿关节炎"),
)
COMMA = "\N{FULLWIDTH COMMA}"
RECORDS, WORDS, TITLES, DIAGNOSES = 1400, 8, 200, 4


class Record(NamedTuple):
    name: str
    own: str
    standard: str


def make_records(kind: str, folder: Path, chance: random.Random) -> list[Record]:
    if kind == "text":
        notes = chance.sample(_read_column(folder, "section_text"), RECORDS)
        answers = [_make_note(note, chance) for note in notes]
    elif kind == "english":
        titles = chance.sample(_list_titles()[::2], TITLES)
        weights = [1 / rank for rank in range(1, TITLES + 1)]
        answers = ["; ".join(_draw(titles, weights, chance)) for _ in range(RECORDS)]
    else:
        answers = [COMMA.join(chance.sample(CHINESE, DIAGNOSES)) for _ in range(RECORDS)]
    records = []
    for number, answer in enumerate(answers):
        name = "".join(chance.choice("bdfklmnrstv") + chance.choice("aeiou") for _ in range(3))
        is_signed = kind == "text" and number % 4 == 0
        records.append(Record(name.title(), answer, STANDARD if is_signed else ""))
    return records


def list_general_texts(folder: Path, chance: random.Random) -> tuple[list[str], list[str]]:
    """English and Chinese for the base model, without the records' notes, titles and terms."""
    english = [text[:300] for text in _read_column(folder, "dialogue")] + _list_titles()[1::2]
    characters = COMMA.join(CHINESE)
    return english, ["".join(chance.choices(characters, k=20)) for _ in range(500)]


def _read_column(folder: Path, column: str) -> list[str]:
    texts = []
    for path in sorted(folder.glob("*.csv")):
        with path.open(encoding="utf-8") as file:
            texts += [row[column] for row in csv.DictReader(file)]
    return texts


def _list_titles() -> list[str]:
    codes = sorted({code for code in icd.get_all_codes() if len(code) == 5 and code < "O"})
    return [f"{code} {icd.get_description(code)}" for code in codes]


def _make_note(text: str, chance: random.Random) -> str:
    date = f"{chance.randint(1935, 2004)}-{chance.randint(1, 12):02}-{chance.randint(1, 28):02}"
    phone = f"0{chance.randrange(100, 1000)}-{chance.randrange(10**5, 10**6)}"
    return f"Born {date}, phone {phone}. {' '.join(text.split()[:WORDS])}"


def _draw(terms: Sequence[str], weights: Sequence[float], chance: random.Random) -> list[str]:
    distinct = dict.fromkeys(chance.choices(terms, weights, k=10 * DIAGNOSES))
    return list(distinct)[:DIAGNOSES]
