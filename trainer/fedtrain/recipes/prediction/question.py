"""Reads the one question or text that `fedtrain predict MODEL -` takes from standard input."""

import io
import sys

from fedtrain.contract import TEXT_ENCODINGS, normalize_encoding
from fedtrain.errors import DataError
from fedtrain.log import log
from fedtrain.recipes.data.record_types import MAX_RECORD_CHARACTERS

SOURCE = "standard input"


def read_question(encoding: str | None) -> str:
    """All of standard input, without its last line break. Raises DataError if it is unusable."""
    text, encoding = "", normalize_encoding(encoding or "utf-8")
    if isinstance(sys.stdin, io.TextIOWrapper):  # It is None if the shell has closed it.
        if sys.stdin.isatty():
            log("type your question, and press Ctrl-D on a new line")
        sys.stdin.reconfigure(encoding=TEXT_ENCODINGS[encoding], errors="strict", newline="")
        try:
            text = sys.stdin.read(MAX_RECORD_CHARACTERS + 1)
        except UnicodeError as error:
            message = f"{SOURCE} is not {encoding}; name its encoding with --encoding"
            raise DataError("DataUnreadable", message) from error
    if len(text) > MAX_RECORD_CHARACTERS:
        message = f"{SOURCE} has over {MAX_RECORD_CHARACTERS:,} characters, but is one question"
        raise DataError("DataUnreadable", f"{message}; name a file to predict for several")
    text = text.removeprefix("\ufeff").rstrip("\r\n")
    if not text.strip():
        remedy = "pipe a question into it, as in: echo 'Why?' | fedtrain predict MODEL -"
        raise DataError("NoSamples", f"{SOURCE} is empty; {remedy}")
    return text
