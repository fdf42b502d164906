"""The encodings that `recipe.data.encoding` may name.

Apart from UTF-16, each has ASCII's line ends and no state that outlasts a character, so an invalid
byte cannot change how the next line is read. That rules out UTF-7 and ISO-2022.
"""

import codecs
from collections.abc import Mapping

__all__ = ["TEXT_ENCODINGS", "normalize_encoding"]

TEXT_ENCODINGS: Mapping[str, str] = {
    "utf-8": "utf-8",
    "utf-16le": "utf-16-le",
    "utf-16be": "utf-16-be",
    "gb18030": "gb18030",
    "big5": "cp950",
    "big5-hkscs": "big5hkscs",
    "shift_jis": "cp932",
    "euc-jp": "euc_jp",
    "euc-kr": "cp949",
    "tis-620": "cp874",
    **{f"windows-{page}": f"cp{page}" for page in range(1250, 1259)},
    **{f"iso-8859-{part}": f"iso8859-{part}" for part in (2, 5, 7, 15)},
    **{name: name for name in ("koi8-r", "koi8-u", "cp437", "cp850", "cp852", "cp866")},
    "macintosh": "mac-roman",
}
"""Python's codec for each name. As in browsers, it includes the characters that Windows adds."""

_SUBSETS = {"gbk": "gb18030", "gb2312": "gb18030", "iso8859-1": "windows-1252"}


def normalize_encoding(name: str) -> str:
    """Return the key of `TEXT_ENCODINGS` for any usual spelling, such as GBK or cp1252.

    Raises:
        ValueError: There is none.
    """
    known = _SUBSETS | {
        codecs.lookup(spelling).name: key
        for key, codec in TEXT_ENCODINGS.items()
        for spelling in (key, codec)
    }
    try:
        return known[codecs.lookup(name).name]
    except LookupError, ValueError:
        cause = f"{name!r} is not a supported text encoding; use one of {', '.join(TEXT_ENCODINGS)}"
        raise ValueError(cause) from None
