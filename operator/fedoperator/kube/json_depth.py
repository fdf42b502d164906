"""Reads JSON from the API server, which may be nested deeper than Python's parser can read.

The API server accepts ten thousand levels of nesting, and Python's parser fails at about a
thousand. Any user who may write a training, Job, pod or event can nest the object ten thousand
levels deep, in spec.parameters or metadata.managedFields. One object that is nested so deeply would
make a whole list unreadable. This module therefore replaces each value that is nested deeper than
LIMIT levels by null. The operator itself writes no such values.
"""

import json
import re
from typing import Any

MAX_DEPTH = 300
"""Maximum depth of nested JSON that the operator reads, in levels. LIMIT includes the levels of a
list around its objects, and leaves room for the frames that are on Python's stack already."""

_TOKEN = re.compile(rb'"(?:[^"\\]++|\\.)*+"|[\[\]{}]')


def loads(text: str | bytes) -> Any:
    """Like json.loads, but in a text that Python cannot parse, values nested deeper than LIMIT
    become null."""
    try:
        return json.loads(text)
    except RecursionError:
        return json.loads(truncate(text.encode() if isinstance(text, str) else text))


def truncate(text: bytes) -> bytes:
    """The JSON text with null for every value that is nested deeper than LIMIT levels."""
    if text.count(b"{") + text.count(b"[") <= MAX_DEPTH:
        return text
    depth, begin, parts = 0, 0, []
    for token in _TOKEN.finditer(text):
        if token[0] in (b"{", b"["):
            depth += 1
            if depth == MAX_DEPTH + 1:
                parts += [text[begin : token.start()], b"null"]
        elif token[0] in (b"}", b"]"):
            if depth == MAX_DEPTH + 1:
                begin = token.end()
            depth -= 1
    # A text that ends inside a value nested deeper than LIMIT was cut off: return invalid JSON, so
    # that any parser refuses the text.
    return b"".join([*parts, text[begin:]]) if depth <= MAX_DEPTH else b"".join(parts)
