"""Runs what `fedtrain init` writes on a panel of public tables.

    python -m benchmarks.panel --data FOLDER --work FOLDER [--row NAME]...

The data folder has the data sets that `tables.py` describes. Each result is saved in the work
folder, so an interrupted command resumes, and the tables show all rows that have run so far.
"""

import argparse
import datetime
import json
import os
from pathlib import Path

from benchmarks import page
from benchmarks.panel import classifier, language_model, results
from fedtrain.common import atomic

RESULT_FILE = "result.json"
PACKAGES = ("torch", "transformers", "peft", "scikit-learn")


def measure_row(name: str, work: Path, options: argparse.Namespace) -> None:
    if name in classifier.ROWS:
        file = work / name / RESULT_FILE
        if not file.exists():
            found = classifier.measure(
                classifier.ROWS[name], options.data, file.parent, options.draw
            )
            atomic.replace_file(file, json.dumps(found))
        return
    row = language_model.ROWS[name]
    for way in options.way or language_model.WAYS:
        file = work / name / way / RESULT_FILE
        if not file.exists():
            found = language_model.measure(row, way, options.data, file.parent, options.draw)
            atomic.replace_file(file, json.dumps(found))


def format_saved(work: Path) -> list[str]:
    classifiers = {}
    for name in classifier.ROWS:
        if (file := work / name / RESULT_FILE).exists():
            classifiers[name] = json.loads(file.read_text())
    language_models = {}
    for name in language_model.ROWS:
        files = (work / name).glob(f"*/{RESULT_FILE}")
        language_models[name] = {file.parent.name: json.loads(file.read_text()) for file in files}
    return [
        results.format_classifiers(classifiers),
        results.format_language_models(language_models),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    rows = [*classifier.ROWS, *language_model.ROWS]
    add = parser.add_argument
    add("--data", type=Path, required=True, metavar="FOLDER")
    add("--work", type=Path, required=True, metavar="FOLDER", help="keeps the runs and results")
    add("--row", action="append", choices=rows, help="may be repeated (default: all)")
    add("--way", action="append", choices=language_model.WAYS, help="of a language model's row")
    add("--draw", type=int, default=1, help="the seed that chooses the topics and the records")
    options = parser.parse_args()
    # Threads that wait for each other would count as work.
    os.environ |= {"OMP_NUM_THREADS": "1", "CUDA_VISIBLE_DEVICES": ""}
    work = options.work.resolve() / f"draw-{options.draw}"
    began, today = page.machine(), datetime.datetime.now(datetime.UTC).date()
    for name in options.row or rows:
        measure_row(name, work, options)
    heading = [f"# What `fedtrain init` writes, {today}", began, page.versions(PACKAGES)]
    page.write(f"{today}-panel.md", [*heading, *format_saved(work)])


if __name__ == "__main__":
    main()
