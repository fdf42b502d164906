"""`fedtrain predict MODEL FILE`: add a model's predictions to the records of a file."""

import argparse
import os
import tempfile
from pathlib import Path

from fedoperator.cli import parsing, sdk
from fedoperator.cli.commands import export
from fedoperator.common.errors import UsageError
from fedoperator.rounds.model.recipe_settings import RecipeSettings
from fedoperator.sites.records.results import final_models
from fedtrain.cards import recipe_file
from fedtrain.common import installation
from fedtrain.contract import MANIFEST_FILE, RECIPE_FILE, normalize_encoding

DESCRIPTION = """\
Apply a model that a recipe has trained to the records of FILE, which may have any format that the
recipe reads:

  fedtrain predict out new.csv --out routed.xlsx

The output has the same rows and columns, followed by the prediction, a classifier's probability,
and the reason if a row has no prediction. In .xlsx and .jsonl files every cell is exact, whereas a
CSV gets an apostrophe before what a spreadsheet would run. If FILE has the true labels or answers,
the scores are printed to standard error.

If FILE is -, all of standard input is one question or text, and the output is only its answer:

  echo "Why was I charged twice?" | fedtrain predict out -

The columns, lengths and system prompt are those of the training. You need the options for them
only if FILE differs, or if the export has no fedtrain-recipe.json."""

_PASSED_ON = ("out", "text", "label", "encoding", "system_prompt", "max_length", "max_new_tokens")


def add_parser(commands: parsing.Commands) -> None:
    parser = parsing.add_command(
        commands,
        "predict",
        help="add a model's predictions to the records of a file",
        description=DESCRIPTION,
    )
    add = parser.add_argument
    add("folder", metavar="MODEL", help="an export, or any DIR that `fedtrain export` takes")
    add("file", metavar="FILE", type=Path, help="records to predict for, or - for one question")
    add(
        "--out",
        metavar="FILE",
        type=Path,
        help=".xlsx, .jsonl or .csv file to write (default: standard output, as CSV for a table "
        "and as JSON Lines otherwise)",
    )
    export.add_round_flag(parser)
    add("--text", metavar="COLUMN", help="column with the text or the prompt")
    add("--label", metavar="COLUMN", help="column with the true labels, spans or answer, if any")
    add(
        "--column",
        metavar="ROLE=NAME",
        type=_parse_column,
        action="append",
        default=[],
        help="column with another role of recipe.data.columns, such as context=Subject; "
        "for images, use --column images=NAME; ROLE may also be a placeholder of a template",
    )
    add("--image-folder", metavar="DIR", help="where image paths start (default: beside FILE)")
    images = parser.add_mutually_exclusive_group()
    images.add_argument(
        "--without-images",
        action="store_true",
        help="state that no record is meant to have an image, although the training had some",
    )
    images.add_argument(
        "--shuffle-images",
        action="store_true",
        help="test whether the model looks: print no answers, but the scores with each record's "
        "own images and with those of other records",
    )
    add(
        "--encoding",
        type=parsing.keep_message(normalize_encoding),
        help="of a FILE without a byte order mark, such as windows-1252 "
        "(default: the training's, or utf-8)",
    )
    add("--system-prompt", metavar="TEXT", help="system prompt, or '' for none")
    add("--max-length", metavar="N", type=_parse_tokens, help="most tokens in a record")
    add("--max-new-tokens", metavar="N", type=_parse_tokens, help="most tokens in an answer")
    add(
        "--participant",
        metavar="NAME",
        help="read FILE with this participant's own columns, templates, labelMap and encoding",
    )
    add(
        "--adapted",
        metavar="PARTICIPANT",
        help="use the model that this participant has fine-tuned for itself",
    )
    add(
        "--base",
        metavar="NAME",
        help="base model of an adapter or a frozen head: NAME[@REVISION] on the Hugging Face Hub, "
        "or a directory (default: the training's)",
    )
    parsing.add_image_flag(parser)
    parsing.add_cluster_flags(parser)
    parser.set_defaults(act=run, merge=False, loads_base=True)


def _parse_column(text: str) -> str:
    if not all(text.partition("=")):
        raise argparse.ArgumentTypeError(f"{text!r} is not ROLE=NAME, such as context=Subject")
    return text


def _parse_tokens(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of tokens; use 1 or more")
    return int(text)


def run(options: argparse.Namespace) -> int:
    _check_input(options)
    if options.out is not None:
        _check_output(options.out, options)
    if missing := installation.describe_missing("predict", *installation.RECIPE_MODULES):
        raise UsageError(missing)
    needs_training = options.adapted is not None or options.round is not None
    if not needs_training and _is_export(given := Path(options.folder)):
        _refuse_participant(options)
        return _predict(given, options, options.base)
    return export.run(options, _predict_with_global_model)


def _check_input(options: argparse.Namespace) -> None:
    if options.image_folder is not None and not os.path.isdir(options.image_folder):
        raise UsageError(f"--image-folder: {options.image_folder!r} is not a folder")
    if str(options.file) == "-":
        if options.image_folder or options.shuffle_images:
            raise UsageError("standard input is one question, which has no image; name a file")
        if options.text or options.label or options.column:
            remedy = "omit --text, --label and --column, or name a file"
            raise UsageError(f"standard input is one question, which has no columns; {remedy}")
    elif not os.path.isfile(options.file):
        remedy = "name one, such as new.csv, or - to read a question from standard input"
        raise UsageError(f"{str(options.file)!r} is not a file; {remedy}")


def _check_output(out: Path, options: argparse.Namespace) -> None:
    if str(options.file) == "-" or options.shuffle_images:
        raise UsageError("--out: a question and --shuffle-images give no rows; omit --out")
    if out.suffix.lower() not in (".xlsx", ".jsonl", ".csv"):
        raise UsageError(f"--out: {str(out)!r} has no known format; use .xlsx, .jsonl or .csv")
    if not os.path.isdir(out.parent) or (os.path.exists(out) and not os.path.isfile(out)):
        raise UsageError(f"--out: {str(out)!r} is not a file in an existing folder; name one")
    if os.path.exists(out) and out.samefile(options.file):
        raise UsageError(f"--out: {str(out)!r} is the input; name another file")


def _is_export(folder: Path) -> bool:
    """A site's result is one too, but its `received` model finds the site's copy of the base."""
    if any(os.path.exists(folder / name) for name in (MANIFEST_FILE, final_models.RESULT_FILE)):
        return False
    return os.path.isdir(folder) and any(folder.glob("*.safetensors"))


def _refuse_participant(options: argparse.Namespace) -> None:
    if options.participant is not None:
        raise UsageError("--participant needs a run directory or a training's name; omit the flag")


def _predict_with_global_model(model: export.Located, options: argparse.Namespace) -> int:
    settings = model.settings
    if options.participant is not None and model.training is not None:
        adapted = options.adapted is not None
        settings = RecipeSettings.from_training(
            model.training, options.participant, adapted=adapted
        )
    else:
        _refuse_participant(options)
    with tempfile.TemporaryDirectory(prefix="fedtrain-") as temporary:
        recipe_file.write_settings(
            model.folder, Path(temporary), settings.to_dict() if settings else None
        )
        named = f"--recipe-file={Path(temporary, RECIPE_FILE)}"
        return _predict(model.folder, options, model.base or options.base, named)


def _predict(folder: Path, options: argparse.Namespace, base: Path | str | None, *more: str) -> int:
    values = {name.replace("_", "-"): getattr(options, name) for name in _PASSED_ON} | {
        "base": base,
        "image-folder": options.image_folder,
    }
    flags = [f"--{name}={value}" for name, value in values.items() if value is not None]
    flags += (f"--column={column}" for column in options.column)
    flags += ["--without-images"] if options.without_images else []
    flags += ["--shuffle-images"] if options.shuffle_images else []
    paths = map(str, (folder, options.file))
    return sdk.run("fedtrain.recipes.prediction", *flags, *more, "--", *paths)
