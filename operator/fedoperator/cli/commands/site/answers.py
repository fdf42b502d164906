"""`fedtrain site answers`: show each model's answers to a site's test records side by side."""

import argparse
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path

from fedoperator.cli import parsing, site_flags
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedtrain.contract import ANSWERS_FOLDER, Sample, parse_samples
lazy from fedoperator.runtime.run_directory import RunDir
lazy from fedoperator.runtime.scratch import find_trusted_root
lazy from fedoperator.sites.records import nofollow
lazy from fedoperator.verdicts import comparison

DESCRIPTION = """\
Show up to 20 of your test records, each with the expected answer and those of the initial model, of
the model that you trained alone, of the last evaluated shared model, and of your fine-tuned one.
The recipe SFT writes them if it has maxNewTokens. They quote your records, so keep them private.

If your consent gives the trainer a scratch claim of its own, the files are on that claim."""

_MODELS = ("initial", "alone", "together", "adapted")
_MAX_BYTES = 2**23


def add_parser(commands: parsing.Commands) -> None:
    parser = parsing.add_command(
        commands,
        "answers",
        help="show the models' answers to your test records side by side",
        description=DESCRIPTION,
        exits={0: "shown", 1: "no model has generated answers, or they were deleted"},
    )
    site_flags.add_scratch_flag(parser)
    parser.set_defaults(act=run, fail=parser.error)


def run(options: argparse.Namespace) -> int:
    scratch = site_flags.find_scratch(options)
    by_folder = defaultdict[Path, list[Path]](list)
    for model in _MODELS:
        for file in scratch.glob(f"*/*/*/{ANSWERS_FOLDER}/{model}.txt"):
            by_folder[file.parent].append(file)
    if not by_folder:
        raise UsageError(
            f"found no answers in {scratch}: either no evaluation has generated any "
            "(see recipe.maxNewTokens), or they were deleted"
        )
    for folder, files in sorted(by_folder.items()):
        participant, training, *_ = folder.relative_to(scratch).parts
        titles, by_model = [], {}
        for file in files:
            model = comparison.name_model(file.stem)
            number, by_model[model] = _read_samples(options.out, file)
            titles.append(f"{model} (round {number})" if file.stem == "together" else model)
        title = f"Answers at {participant} in {training}: {', '.join(titles)}"
        print(*map(escape.line, [title, *_format_records(by_model), ""]), sep="\n")
    return 0


def _read_samples(out: Path, file: Path) -> tuple[int, list[Sample]]:
    root = find_trusted_root(RunDir(out), file)
    try:
        return parse_samples(nofollow.read_text(root, file, _MAX_BYTES))  # A trainer wrote it.
    except (OSError, ValueError) as error:
        raise UsageError(escape.line(f"cannot read {file}: {error}")) from error


def _format_records(by_model: Mapping[str, list[Sample]]) -> Iterator[str]:
    """Records are matched by their texts, because the test files may have changed in between."""
    records = defaultdict[tuple[str, str, int], dict[str, str]](dict)
    for model, samples in by_model.items():
        seen = Counter[tuple[str, str]]()
        for prompt, expected, answer in samples:
            seen[prompt, expected] += 1
            records[prompt, expected, seen[prompt, expected]][model] = answer
    for (prompt, expected, _), answers in records.items():
        yield ""
        for label, text in {"prompt": prompt, "expected": expected, **answers}.items():
            yield from (f"{label:<10} | {line}" for line in text.split("\n"))
