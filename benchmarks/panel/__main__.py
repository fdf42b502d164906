"""Runs what `fedtrain init` writes on a panel of public tables.

    python -m benchmarks.panel --data FOLDER --work FOLDER [--row NAME]... [--earlier CHECKOUT]

The data folder has the data sets that `tables.py` describes. Each result is saved in the work
folder, so an interrupted command resumes, and the tables show all rows that have run so far.
"""

import argparse
import datetime
import json
import os
from pathlib import Path

from benchmarks import page
from benchmarks.panel import classifier, encoders, free_text, language_model, results, ways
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
    earlier = options.earlier and options.earlier.resolve()
    for way in options.way or (*ways.WAYS, *(ways.EARLIER_WAYS if earlier else ())):
        file = work / name / way / RESULT_FILE
        if file.exists() or (name in encoders.ROWS and way not in encoders.WAYS):
            continue
        given = (way, options.data, file.parent)
        if name == free_text.ROW:
            found = free_text.measure(*given, earlier=earlier)
        elif name in encoders.ROWS:
            found = encoders.measure(
                encoders.ROWS[name], *given, draw=options.draw, earlier=earlier
            )
        else:
            row = language_model.ROWS[name]
            found = language_model.measure(row, *given, draw=options.draw, earlier=earlier)
        atomic.replace_file(file, json.dumps(found))


def read_ways(folder: Path) -> dict[str, results.Result]:
    files = folder.glob(f"*/{RESULT_FILE}")
    return {file.parent.name: json.loads(file.read_text()) for file in files}


def format_saved(work: Path) -> list[str]:
    classifiers = {}
    for name in classifier.ROWS:
        if (file := work / name / RESULT_FILE).exists():
            classifiers[name] = json.loads(file.read_text())
    language_models = {name: read_ways(work / name) for name in language_model.ROWS}
    return [
        results.format_classifiers(classifiers),
        results.format_encoders({name: read_ways(work / name) for name in encoders.ROWS}),
        results.format_language_models(language_models),
        results.format_free_text(read_ways(work / free_text.ROW)),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    rows = [*classifier.ROWS, *encoders.ROWS, *language_model.ROWS, free_text.ROW]
    add = parser.add_argument
    add("--data", type=Path, required=True, metavar="FOLDER")
    add("--work", type=Path, required=True, metavar="FOLDER", help="keeps the runs and results")
    add("--row", action="append", choices=rows, help="may be repeated (default: all)")
    all_ways = (*ways.WAYS, *ways.EARLIER_WAYS)
    add("--way", action="append", choices=all_ways, help="of a row with unequal members")
    add("--earlier", type=Path, metavar="CHECKOUT", help="another version, to compare with")
    add("--draw", type=int, default=1, help="the seed that chooses the topics and the records")
    options = parser.parse_args()
    if options.earlier is None and set(options.way or ()) & set(ways.EARLIER_WAYS):
        parser.error("that way needs --earlier")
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
