"""Reads, tokenizes and caches a participant's records."""

import contextlib
import json
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from blake3 import blake3

from fedtrain.errors import DataError, FedtrainError, from_exit_code
from fedtrain.log import log
from fedtrain.recipes.data.cache import TokenDataset, open_entry
from fedtrain.recipes.data.decoding import BLOCK
from fedtrain.recipes.data.encoding import Encoder
from fedtrain.recipes.data.files import find_files
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.people import UNKNOWN
from fedtrain.recipes.data.record_types import Location, unreadable_error
from fedtrain.recipes.data.tokenizing import FILES, TEST_FILES, Log, TokenizePass


@dataclass(frozen=True, slots=True)
class Split:
    """The records to train or to test on, and how many records of their files were skipped."""

    records: TokenDataset
    skipped: int

    def count_people(self) -> int | None:
        """The number of people with a record, or None if some record's person is not known."""
        numbers = self.records.list_patients()
        return None if len(numbers) and numbers.min() == UNKNOWN else len(np.unique(numbers))


def prepare(
    folder: Path, options: DataOptions, encoder: Encoder, cache: Path, *, log: Log = log
) -> tuple[TokenDataset, TokenDataset | None]:
    """Return the training records and the test records, or None if there are no test records.

    See `prepare_splits`; `options` must have files to train on.
    """
    training, tests = prepare_splits(folder, options, encoder, cache, log=log)
    assert training is not None, "the options have files"
    return training.records, (tests.records or None) if tests else None


def prepare_splits(
    folder: Path,
    options: DataOptions,
    encoder: Encoder,
    cache: Path,
    *,
    log: Log = log,
    tell_owner: Log = lambda _: None,
) -> tuple[Split | None, Split | None]:
    """Return the splits for training and for testing, each None if `options` do not ask for it.

    Several processes may call it at once: one tokenizes, and the others wait for its result.

    Args:
        folder: The participant's data folder.
        options: Which files are read, and how.
        encoder: The recipe's, which turns a record into tokens.
        cache: A folder for the tokens, which are reused while files, options and encoder stay
            the same, and replaced otherwise.
        log: Gets the lines that say how many records were read, skipped and cut, and with which
            labels.
        tell_owner: Gets the lines that quote the files, and the details of an error. With
            `options.for_owner`, they go to `log` instead.

    Raises:
        ContractError: The tokenizer or its chat template does not work.
        DataError: A file cannot be read, or without a budget, more than a few records are unusable.
    """
    try:
        tell_owner = log if options.for_owner else tell_owner
        return _prepare(folder, options, encoder, cache, log, tell_owner)
    except FedtrainError as error:
        # A parser's exception holds the text that it failed on, and `from None` only hides it.
        # Raised outside of this block, the copy has no context.
        detached = from_exit_code(error.exit, error.reason, str(error))
    raise detached


def _prepare(
    folder: Path, options: DataOptions, encoder: Encoder, cache: Path, log: Log, tell_owner: Log
) -> tuple[Split | None, Split | None]:
    if options.private:
        encoder.rehearse()
    tokenizing = TokenizePass(folder, options, encoder)
    with _reading(folder):
        test_files = find_files(folder, options.test_files, TEST_FILES, encoder.extensions)
        tested = {(folder / name).resolve() for name in test_files}
        files = find_files(folder, options.files, FILES, encoder.extensions)
        files = [name for name in files if (folder / name).resolve() not in tested]
    if options.files and not files:
        raise DataError("NoDataFiles", f"{FILES}: all of its files are in testFiles too")
    settings, lines, quotes = tokenizing.describe(), list[str](), list[str]()

    def load(source: str, names: Sequence[str]) -> tuple[Split, Split]:
        def build(entry: Path) -> None:
            result = tokenizing.write(entry, source, names, tell_owner)
            (entry / "log.json").write_text(json.dumps(result))

        with _reading(folder):
            key = _hash_files(folder, names, settings)
        with open_entry(cache / source.rpartition(".")[2], key, build) as entry:
            skipped, logged, quoted = json.loads((entry / "log.json").read_text())
            lines.extend(logged)
            quotes.extend(quoted)
            kept, held = (Split(TokenDataset(entry / name), skipped) for name in ("kept", "held"))
        return kept, held

    training, held = load(FILES, files) if files else (None, None)
    tests = load(TEST_FILES, test_files)[0] if test_files else held if options.hold_out else None
    if os.environ.get("RANK", "0") == "0":
        for line in [*lines, *_describe("training", training), *_describe("testing", tests)]:
            log(line)
        for line in quotes:
            tell_owner(line)
    return training, tests


def _describe(purpose: str, split: Split | None) -> Iterator[str]:
    if split is not None and (people := split.count_people()) is not None:
        records = "1 record" if len(split.records) == 1 else f"{len(split.records)} records"
        yield f"for {purpose}: {records} of {'1 person' if people == 1 else f'{people} people'}"


@contextlib.contextmanager
def _reading(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        name = os.path.relpath(error.filename or folder, folder)
        raise unreadable_error(Location(name), f"cannot be read ({error.strerror})") from None


def _hash_files(folder: Path, names: Sequence[str], settings: str) -> str:
    """Hash names and contents, since copying tools can keep the size and time of a changed file."""
    digest = blake3(settings.encode())
    for name in names:
        with (folder / name).open("rb") as file:
            while block := file.read(BLOCK):
                digest.update(block)
            digest.update(json.dumps([name, file.tell()]).encode())
    return digest.hexdigest(16)
