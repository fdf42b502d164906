"""Reads, tokenizes and caches a participant's records."""

import contextlib
import json
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from blake3 import blake3

from fedtrain.contract import VERSION
from fedtrain.errors import DataError, FedtrainError, from_exit_code
from fedtrain.log import log
from fedtrain.recipes.data.cache import Append, TokenDataset, open_entry, write_tokens
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.counts import Counts
from fedtrain.recipes.data.decoding import BLOCK
from fedtrain.recipes.data.examples import add_system_prompt, build_example, read_text
from fedtrain.recipes.data.files import find_files, read_file
from fedtrain.recipes.data.holdout import hash_patient, is_held_out
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import Location, Record, UnusableRecord, unreadable_error
from fedtrain.recipes.data.tokens import Encoder, Tokenizer, Tokens

FILES, TEST_FILES = "recipe.data.files", "recipe.data.testFiles"
MAX_NOTES = 10


def prepare(
    folder: Path,
    options: DataOptions,
    tokenizer: Tokenizer,
    cache: Path,
    *,
    log: Callable[[str], None] = log,
    skip_all_unusable: bool = False,
) -> tuple[TokenDataset, TokenDataset | None]:
    """Return the training records and the test records, or None if there are no test records.

    Several processes may call it at once: one tokenizes, and the others wait for its result.

    Args:
        folder: The participant's data folder.
        options: Which files are read, and how.
        tokenizer: The model's tokenizer, from Transformers.
        cache: A folder for the tokens, which are reused while files, options and tokenizer stay
            the same.
        log: Gets the lines that say how many records were read, skipped and cut.
        skip_all_unusable: Whether to accept any number of unusable records beside a usable one.

    Raises:
        DataError: A file cannot be read, or more than a few records are unusable.
    """
    try:
        encoder = Encoder(tokenizer, options.max_length)
        return _prepare(_TokenizePass(folder, options, encoder, skip_all_unusable), cache, log)
    except FedtrainError as error:
        # A parser's exception holds the text that it failed on, and `from None` only hides it.
        # Raised outside of this block, the copy has no context.
        detached = from_exit_code(error.exit, error.reason, str(error))
    raise detached


def _prepare(
    tokenizing: "_TokenizePass", cache: Path, log: Callable[[str], None]
) -> tuple[TokenDataset, TokenDataset | None]:
    folder, options = tokenizing.folder, tokenizing.options
    with _reading(folder):
        test_files = find_files(folder, options.test_files, TEST_FILES)
        tested = {(folder / name).resolve() for name in test_files}
        files = find_files(folder, options.files, FILES)
        files = [name for name in files if (folder / name).resolve() not in tested]
        if options.files and not files:
            raise DataError("NoDataFiles", f"{FILES}: all of its files are in testFiles too")
        contents = _hash_files(folder, files) + _hash_files(folder, test_files)
    cache_dir = cache / f"tokens-{blake3(tokenizing.describe().encode()).hexdigest(16)}"

    def build(entry: Path) -> None:
        lines = tokenizing.write(entry, files, test_files)
        (entry / "log.json").write_text(json.dumps(lines))

    with open_entry(cache_dir, contents, build) as entry:
        if os.environ.get("RANK", "0") == "0":
            for line in json.loads((entry / "log.json").read_text()):
                log(line)
        return TokenDataset(entry / "train"), TokenDataset(entry / "test") or None


@contextlib.contextmanager
def _reading(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        name = os.path.relpath(error.filename or folder, folder)
        raise unreadable_error(Location(name), f"cannot be read ({error.strerror})") from None


def _hash_files(folder: Path, names: Sequence[str]) -> str:
    """Hash names and contents, since copying tools can keep the size and time of a changed file."""
    digest = blake3()
    for name in names:
        with (folder / name).open("rb") as file:
            while block := file.read(BLOCK):
                digest.update(block)
            digest.update(json.dumps([name, file.tell()]).encode())
    return digest.hexdigest(16)


class _TokenizePass:
    """One pass over all files."""

    def __init__(
        self, folder: Path, options: DataOptions, encoder: Encoder, skip_all_unusable: bool
    ) -> None:
        self.folder, self.options, self._encoder = folder, options, encoder
        self._skip_all_unusable = skip_all_unusable
        self._columns = Columns(options.columns)
        self._notes: list[str] = []

    def describe(self) -> str:
        """Return everything besides the files that decides the result."""
        chosen = vars(self.options) | {"columns": dict(self.options.columns)}
        settings = [str(self.folder), chosen, self._encoder.describe(), self._skip_all_unusable]
        return json.dumps([VERSION, *settings], sort_keys=True)

    def write(self, entry: Path, files: Sequence[str], test_files: Sequence[str]) -> list[str]:
        """Write the tokens of both splits into `entry`, and return the lines for the log."""
        with write_tokens(entry / "train") as train, write_tokens(entry / "test") as test:
            counts = []
            if files:
                counts.append(self._write_files(Counts(FILES, len(files)), files, train, test))
            if test_files:
                empty = Counts(TEST_FILES, len(test_files))
                counts.append(self._write_files(empty, test_files, test, test))
        lines = [line for each in counts for line in each.describe(self.options.max_length)]
        lines += self._notes[:MAX_NOTES]
        if len(self._notes) > MAX_NOTES:
            lines.append(f"and {len(self._notes) - MAX_NOTES} more notes like these")
        if self.options.hold_out and not counts[0].held_out:
            lines.append("recipe.data.holdOut: no record was held out; raise it to evaluate")
        return lines

    def _write_files(
        self,
        counts: Counts,
        names: Sequence[str],
        keep: Append,
        hold_out: Append,
    ) -> Counts:
        for name in names:
            for record in read_file(self.folder, name, self._columns, self._notes):
                try:
                    tokens, patient, held_out = self._encode(record)
                except UnusableRecord as problem:
                    counts.skip(record.location, problem)
                    continue
                (hold_out if held_out else keep)(tokens, patient)
                counts.used += 1
                counts.cut += tokens.was_cut
                counts.held_out += held_out
        counts.check(skip_all_unusable=self._skip_all_unusable)
        return counts

    def _encode(self, record: Record) -> tuple[Tokens, bytes, bool]:
        """Return a record's tokens, its patient's hash or no bytes, and whether it is held out."""
        if isinstance(record.values, UnusableRecord):
            raise record.values
        example = build_example(record.values, self._columns)
        tokens = self._encoder.encode(add_system_prompt(example, self.options.system_prompt))
        share, is_named = self.options.hold_out, "patient" in self.options.columns
        patient = None
        if is_named or (share and "patient" in record.values):
            column = f"column {self._columns.name('patient')}"
            patient = read_text(record.values.get("patient"), column)
        hashed = hash_patient(patient) if is_named and patient else b""
        return tokens, hashed, bool(share) and is_held_out(example, patient, share)
