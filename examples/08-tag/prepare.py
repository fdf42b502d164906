"""Write the annotated notes of three made-up hospitals, each in the format of another tool.

    python prepare.py data      # writes data/north/train.conll, data/south/train.jsonl, ...

The notes are made from templates. Their diagnoses come from ICD-10-CM, the public table of diseases
of the US Centers for Disease Control and Prevention, which the package simple-icd-10-cm carries.
"""

import argparse
import json
import random
import re
import zlib
from pathlib import Path

import simple_icd_10_cm as icd

SENTENCES = {
    "north": [
        "Admitted with {disease} and started on {drug}.",
        "Past history includes {disease}.",
        "We stopped {drug} because of dizziness.",
        "Blood pressure and pulse were stable overnight.",
    ],
    "south": [
        "She takes {drug} every morning.",
        "Imaging confirmed {disease}, so we will see her again in May.",
        "Her mother was treated for {disease} years ago.",
        "The chest is clear and the abdomen is soft.",
    ],
    "west": [
        "Suspected {disease}; please review.",
        "No improvement after two weeks of {drug}.",
        "Referred by his doctor, who prescribed {drug} for {disease} last year.",
        "He walks without help and sleeps well.",
    ],
}
"""How each hospital writes. The tests mix all three styles."""
SIZES = {"north": 240, "south": 160, "west": 80}
DRUGS = """
    allopurinol amiodarone amlodipine amoxicillin apixaban aspirin atorvastatin azathioprine
    bisoprolol budesonide carbamazepine ceftriaxone cetirizine ciprofloxacin clopidogrel diazepam
    digoxin doxycycline enalapril finasteride furosemide gabapentin heparin ibuprofen insulin
    lamotrigine levodopa lisinopril losartan mesalazine metformin methotrexate metoprolol morphine
    naproxen omeprazole pantoprazole prednisone ramipril salbutamol sertraline simvastatin
    spironolactone sumatriptan tamsulosin tramadol warfarin
"""
Note = tuple[str, list[tuple[int, int, str]]]  # a text, and the start, end and label of its spans


def list_names(*, for_tests: bool) -> dict[str, list[str]]:
    """The diseases and drugs for training, or the fifth of them that only the tests have."""
    codes = [code for code in icd.get_all_codes(False) if code[0] in "GIJKLN" and len(code) <= 4]
    diseases = sorted({icd.get_description(code).lower() for code in codes})
    plain = [name for name in diseases if re.fullmatch(r"(?!other|unspec)\w+( \w+){0,2}", name)]
    return {
        label: [name for name in names if (zlib.crc32(name.encode()) % 5 == 0) == for_tests]
        for label, names in {"disease": plain, "drug": DRUGS.split()}.items()
    }


def write_note(templates: list[str], names: dict[str, list[str]], rng: random.Random) -> Note:
    text, spans = "", []
    for part in re.split(r"(\{\w+\})", " ".join(rng.sample(templates, 2))):
        if part.startswith("{"):
            name = rng.choice(names[part[1:-1]])
            spans.append((len(text), len(text) + len(name), part[1:-1]))
            text += name
        else:
            text += part
    return text, spans


def format_conll(notes: list[Note]) -> str:
    lines = []
    for text, spans in notes:
        for token in re.finditer(r"\w+|\S", text):
            tags = [
                f"{'B' if token.start() == start else 'I'}-{label}"
                for start, end, label in spans
                if start <= token.start() < end
            ]
            lines.append(f"{token[0]}\t{tags[0] if tags else 'O'}\n")
        lines.append("\n")
    return "".join(lines)


def format_doccano(notes: list[Note]) -> str:
    return "".join(json.dumps({"text": text, "label": spans}) + "\n" for text, spans in notes)


def format_label_studio(notes: list[Note]) -> str:
    tasks = []
    for text, spans in notes:
        values = [{"start": a, "end": b, "text": text[a:b], "labels": [c]} for a, b, c in spans]
        result = [{"type": "labels", "value": value} for value in values]
        tasks.append({"data": {"text": text}, "annotations": [{"result": result}]})
    return json.dumps(tasks, indent=1)


FORMATS = {
    "north": ("conll", format_conll),
    "south": ("jsonl", format_doccano),
    "west": ("json", format_label_studio),
}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path, help="gets one subfolder for each hospital")
    folder = parser.parse_args().folder
    rng = random.Random(0)  # noqa: S311 (the same data on every machine)
    known, unseen = list_names(for_tests=False), list_names(for_tests=True)
    everyone = [template for own in SENTENCES.values() for template in own]
    for hospital, (extension, format_notes) in FORMATS.items():
        (folder / hospital).mkdir(parents=True, exist_ok=True)
        training = [write_note(SENTENCES[hospital], known, rng) for _ in range(SIZES[hospital])]
        tests = [write_note(everyone, unseen, rng) for _ in range(50)]
        for name, notes in {"train": training, "test": tests}.items():
            (folder / hospital / f"{name}.{extension}").write_text(format_notes(notes), "utf-8")
        print(f"{hospital}: {len(training)} notes in train.{extension}; {len(tests)} for testing")
    new = "text\nAdmitted with acute pericarditis and started on colchicine.\n"
    (folder / "new.csv").write_text(new, "utf-8")
