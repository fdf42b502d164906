"""Parses JSON that may be nested more deeply than Python's parser allows.

The API server accepts 10,000 levels, while Python fails at about 1,000. Anyone who can write a
training, Job, pod or event can nest that deeply in spec.parameters or metadata.managedFields, and
one such object would make a whole list unreadable. Values below MAX_DEPTH, which the operator never
writes itself, are therefore replaced with null.
"""

import json
import re
from typing import Any

MAX_DEPTH = 300
"""Includes the levels of the enclosing list, and leaves room for frames already on the stack."""

_TOKEN = re.compile(rb'"(?:[^"\\]++|\\.)*+"|[\[\]{}]')


def loads(text: str | bytes) -> Any:
    """Like `json.loads`, but truncates a document that is too deep to parse."""
    try:
        return json.loads(text)
    except RecursionError:
        return json.loads(truncate(text.encode() if isinstance(text, str) else text))


def truncate(text: bytes) -> bytes:
    """The JSON text with null for every value that is nested deeper than MAX_DEPTH."""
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
    # Text that ends inside a dropped value was cut off; keep it invalid, so that parsing fails.
    return b"".join([*parts, text[begin:]]) if depth <= MAX_DEPTH else b"".join(parts)
