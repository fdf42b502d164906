"""The program behind `fedtrain predict`, which holds only a few hundred records at a time."""

import argparse
import contextlib
import io
import platform
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, TextIO

import torch
from transformers.utils import logging

from fedtrain import export
from fedtrain.cards.export_files import describe_export
from fedtrain.common import file_status
from fedtrain.contract import MANIFEST_FILE
from fedtrain.errors import ContractError, DataError, FedtrainError
from fedtrain.log import log
from fedtrain.recipes import catalog
from fedtrain.recipes.data import DataOptions, Encoded, remedies
from fedtrain.recipes.data.composition import compose_texts
from fedtrain.recipes.data.content_report import MAX_UNKNOWN_SHARE
from fedtrain.recipes.data.counts import Counts, format_count
from fedtrain.recipes.data.images import explain_to_owner
from fedtrain.recipes.data.record_types import Location, MissingField, Record, UnusableRecord
from fedtrain.recipes.prediction import question, rows, shuffling, unseen, workbook
from fedtrain.recipes.prediction.models import load_recipe
from fedtrain.recipes.prediction.output import Layout, format_prediction, open_output
from fedtrain.recipes.prediction.predictor import Predictor
from fedtrain.recipes.prediction.settings import read_settings
from fedtrain.recipes.training.evaluation import SORTED_TOGETHER
from fedtrain.recipes.training.loading import has_fast_bf16
from fedtrain.recipes.training.runner import ModelRunner
from fedtrain.recipes.training.scorer import Case

_MAX_NOTES = 10


def parse_flags(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Those of `fedtrain predict`, which checks them. MODEL is an export or a global model, and
    `file` is None for standard input."""
    parser = argparse.ArgumentParser(prog="fedtrain predict")
    parser.add_argument("model", type=Path)
    parser.add_argument("file", type=lambda name: None if name == "-" else Path(name))
    parser.add_argument("--recipe-file", type=Path)
    parser.add_argument("--out", type=Path)
    for name in ("--base", "--text", "--label", "--encoding", "--system-prompt", "--image-folder"):
        parser.add_argument(name)
    for name in ("--without-images", "--shuffle-images"):
        parser.add_argument(name, action="store_true")
    for name in ("--max-length", "--max-new-tokens"):
        parser.add_argument(name, type=int)
    parser.add_argument("--column", action="append", default=[], type=lambda s: s.split("=", 1))
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the predictions to --out or standard output, and return the exit code."""
    flags = parse_flags(arguments)
    logging.disable_progress_bar()  # type: ignore[no-untyped-call]
    logging.set_verbosity_error()  # type: ignore[no-untyped-call]
    out = sys.stdout
    if isinstance(out, io.TextIOWrapper):
        out.reconfigure(encoding="utf-8", errors="replace", newline="")
    try:
        with (
            contextlib.redirect_stdout(sys.stderr),  # Whatever a library prints is not a row.
            tempfile.TemporaryDirectory(prefix="fedtrain-") as temporary,
            remedies.for_command("predict"),
        ):
            if flags.file is None:
                text = question.read_question(flags.encoding)
                flags.text = question.SOURCE  # It replaces the training's column.
                answer_question(load_predictor(flags, Path(temporary)), text, out)
            else:
                predictor = load_predictor(flags, Path(temporary))
                predict_file(predictor, flags.file, flags.out or out, shuffles=flags.shuffle_images)
    except BrokenPipeError:
        raise
    except (FedtrainError, ValueError, OSError) as error:
        print(f"cannot predict: {error}", file=sys.stderr)
        return 1
    return 0


def load_predictor(flags: argparse.Namespace, temporary: Path) -> Predictor:
    folder = flags.model
    if file_status.exists(folder / MANIFEST_FILE):
        folder = temporary
        export.export(flags.model, folder, base=flags.base)
    exported, bf16 = describe_export(folder, flags.recipe_file), has_fast_bf16()
    settings = read_settings(exported, flags)
    has_images = bool(catalog.choose_reader(settings).image_roles)
    if not has_images and (flags.image_folder or flags.shuffle_images):
        remedy = "omit --image-folder and --shuffle-images"
        raise ContractError("BadRecipe", f"the model was not trained on images; {remedy}")
    encoding = flags.encoding
    if flags.file is not None:
        rows.check_file(flags.file, catalog.find_reader(settings.recipe).layouts)
        encoding = encoding or rows.inherit_encoding(flags.file, settings.encoding)
    recipe = load_recipe(exported, settings, flags.base, bf16=bf16)
    runner = ModelRunner(recipe, bf16=bf16)
    recipe.model.eval()
    with torch.no_grad():
        runner.fit_evaluation()
    options = DataOptions.from_settings(
        settings,
        max_length=recipe.max_length,
        vocabulary_size=recipe.count_vocabulary(),
        encoding=encoding,
        local_image_folder=flags.image_folder,
    )
    return Predictor(runner, options, expects_images=has_images and not flags.without_images)


@contextlib.contextmanager
def _avoid_onednn() -> Iterator[None]:
    """oneDNN keeps a kernel for each shape of batch, so memory would grow with the rows. On x86 in
    float32, PyTorch uses it only for activations, which it can as well compute itself."""
    backend: Any = torch.backends.mkldnn
    was_enabled = backend.enabled
    backend.enabled = was_enabled and (has_fast_bf16() or platform.machine() != "x86_64")
    try:
        yield
    finally:
        backend.enabled = was_enabled


@torch.no_grad()
@_avoid_onednn()
def predict_file(
    predictor: Predictor, path: Path, out: TextIO | Path, *, shuffles: bool = False
) -> None:
    """Raises DataError if the file cannot be read, before any output, or has no usable record.

    Args:
        shuffles: Whether to write only the scores with the records' own images and with others.
    """
    reader = predictor.encoder.reader
    columns, notes = rows.InputColumns(reader), list[str]()
    layout = Layout(rows.read_rows(path, reader, columns, notes))
    if not layout.count:
        raise DataError("NoSamples", f"{path.name} has no records")
    if predictor.expects_images:
        unseen.refuse_unread_images(rows.read_rows(path, reader, columns, []), reader, columns)
    if columns.image_roles:
        unseen.warn_of_unread_prompt(rows.read_rows(path, reader, columns, []), columns)
    own = [*predictor.scorer.columns, "reason"]
    if (names := layout.choose_names(own)) != own and not shuffles:
        notes.append(f"the new columns are {', '.join(names)}, because the usual names are taken")
    for note in notes[:_MAX_NOTES]:
        log(note)
    if shuffles:
        assert not isinstance(out, Path), "the command refuses --out with --shuffle-images"
        shuffling.compare_scores(predictor, path, layout.count, out)
        return
    if isinstance(out, Path) and out.suffix.lower() == ".xlsx":  # before the slow part
        for number, record in enumerate(rows.read_rows(path, reader, columns, []), 2):
            workbook.check_row(number, layout.list_cells(record))
    has_mark = not rows.is_plain_utf8(path, reader.options.encoding)
    case_reader = _CaseReader(predictor, columns, path.name)
    records = rows.read_rows(path, reader, columns, [])
    with open_output(out, layout, names, has_mark=has_mark) as write:
        for chunk in rows.take_chunks(records, layout.count, SORTED_TOGETHER):
            cases = [case_reader.read(record) for record in chunk]
            results = predictor.predict([case for case in cases if isinstance(case, Case)])
            for record, case in zip(chunk, cases, strict=True):
                if isinstance(case, Case):
                    write(record, next(results))
                else:
                    where = "" if record.whole else f"{record.location}: "
                    write(record, [*(None for _ in own[1:]), where + explain_to_owner(case)])
            if not isinstance(out, Path):
                out.flush()
        counts = case_reader.counts
        log(f"{counts.source}: predicted {counts.used:,} of {format_count(counts.read, 'record')}")
        for line in case_reader.list_notes(reader.options.max_length):
            log(line)
        if not counts.used:
            raise DataError("NoSamples", f"{path.name} has no usable record")


@torch.no_grad()
def answer_question(predictor: Predictor, text: str, out: TextIO) -> None:
    """Write only the prediction for one text, and log the rest. Raises DataError if it has none."""
    reader = predictor.encoder.reader
    columns, (role, _) = rows.InputColumns(reader), reader.settings.info.main_roles
    if context := " and ".join(map(columns.name, columns.context_roles)):
        log(f"the training also read {context}, which you can add after an empty line")
    if role in columns.templates:  # The text fills its only placeholder.
        role = columns.placeholders[question.SOURCE].sources[0].role
    case_reader = _CaseReader(predictor, columns, question.SOURCE)
    case = case_reader.read(Record(location=Location(question.SOURCE), values={role: text}))
    if isinstance(case, UnusableRecord):
        raise DataError("NoSamples", f"{question.SOURCE}: {explain_to_owner(case)}")
    [(prediction, *others, _)] = predictor.predict([case])
    for line in case_reader.list_notes(reader.options.max_length):
        log(line)
    print(format_prediction(prediction), file=out, flush=True)
    for name, value in zip(predictor.scorer.columns[1:], others, strict=True):
        log(f"{name} {format_prediction(value)}")


class _CaseReader:
    """Encodes records, and counts those that cannot be predicted, or only not be scored."""

    def __init__(self, predictor: Predictor, columns: rows.InputColumns, name: str) -> None:
        self._predictor, self._columns = predictor, columns
        self.counts, self._unscored = Counts(name, 1), Counts(name, 1)
        self._has_truth, self._tokens, self._unknown = False, 0, 0
        self._with_image = 0

    def read(self, record: Record) -> Case | UnusableRecord:
        try:
            case = self._encode(record)
        except UnusableRecord as problem:
            self.counts.skip(record.location, problem)
            return problem.with_traceback(None)
        self.counts.add(case.asked)
        self._with_image += bool(case.asked.images)
        self.counts.remark(record.location, case.asked.remarks)
        for row in case.asked.rows:
            self._tokens += len(row.ids)
            self._unknown += sum(
                token == self._predictor.encoder.unknown_token for token in row.ids
            )
        return case

    def _encode(self, record: Record) -> Case:
        if isinstance(record.values, UnusableRecord):
            if isinstance(record.values, MissingField):
                raise record.values
            raise UnusableRecord(record.values.cause, position=record.values.position)
        encoder, columns = self._predictor.encoder, self._columns
        values = compose_texts(record.values, columns, record.names, encoder.reader.truth_roles)
        if columns.image_roles:
            encoder.reader.check_input(values, columns.list_unread(values, record.names))
        tested: Encoded | None = None
        unscored = None
        if (truth := encoder.reader.find_truth(values, columns)) is not None:
            self._has_truth |= bool(truth) and not isinstance(truth, UnusableRecord)
            try:
                tested = encoder.encode_record(values, columns)
            except UnusableRecord as problem:
                unscored = problem
        case = Case(values, encoder.encode_input(values, columns, tested), tested)
        if unscored:
            self._unscored.skip(record.location, unscored)
        return case

    def list_notes(self, max_length: int) -> Iterator[str]:
        counts, predictor = self.counts, self._predictor
        if self._columns.image_roles and counts.used:
            records = format_count(counts.used, "predicted record")
            yield f"{self._with_image:,} of {records} had an image"
            if predictor.expects_images and not self._with_image:
                yield remedies.mark_warning(
                    "the model was trained on images, but got none, so whatever it says about one "
                    "is made up; name a file with a column image, or add --without-images"
                )
        yield from (f"no prediction for {one}" for one in counts.list_causes(counts.skipped))
        yield from counts.list_causes(counts.remarks)
        if self._unknown > MAX_UNKNOWN_SHARE * self._tokens:
            share = f"{self._unknown / self._tokens:.0%}"
            yield f"warning: the model does not know {share} of the tokens; check the language"
        if counts.cut:
            yield f"cut {format_count(counts.cut, 'record')} at maxLength {max_length}"
        yield from predictor.scorer.describe_predictions(predictor.totals, counts.used)
        # A wholly empty column is yet to be filled, and doesn't say that no label applies.
        if not self._has_truth:
            return
        unscored = self._unscored
        yield from (f"not scored: {one}" for one in unscored.list_causes(unscored.skipped))
        if scored := predictor.totals["scored"]:
            yield f"scores for {format_count(scored, 'record')}: {predictor.describe_scores()}"
