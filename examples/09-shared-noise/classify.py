"""Classify diagnoses with an exported model, and count the right answers.

python classify.py MODEL data/north/test.csv
"""

import csv
import json
import sys
from pathlib import Path

from sentence_transformers import SentenceTransformer

folder, table = map(Path, sys.argv[1:])
model = SentenceTransformer(str(folder))
labels = json.loads((folder / "labels.json").read_text())
with table.open(encoding="utf-8", newline="") as file:
    rows = list(csv.DictReader(file))

answers = [labels[logits.argmax()] for logits in model.encode([row["diagnosis"] for row in rows])]
for row, answer in list(zip(rows, answers, strict=True))[:: len(rows) // 5 + 1]:
    print(f"{row['diagnosis']}: {answer}")
right = sum(answer == row["specialty"] for row, answer in zip(rows, answers, strict=True))
print(f"{right} of {len(rows)} answers are right: accuracy {right / len(rows):.4f}")
