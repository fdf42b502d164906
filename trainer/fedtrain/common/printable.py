"""Escapes the characters of untrusted text that could forge a line or move a cursor."""


def escape_unprintable(text: str) -> str:
    """The text with each unprintable character written as in a Python string, such as \\n."""
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
