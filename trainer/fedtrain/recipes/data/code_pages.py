"""Recognizes the encoding of text that is not Unicode.

The East Asian standards put their frequent characters in a block of their own. Text in the right
encoding is valid and stays mostly within that block, whereas a wrong one scatters it. Unlike a
general detector, this names nothing when in doubt, so that Windows-1252 is left alone.
"""

import re
from collections.abc import Callable, Collection

from fedtrain.contract import TEXT_ENCODINGS

NOT_ASCII = re.compile(r"[^\x00-\x7f]")
LONE_IN_A_WORD = re.compile(r"(?<=[A-Za-z])[^\0-\x7f](?![^\0-\x7f])|(?<![^\0-\x7f]).(?=[A-Za-z])")
SIMPLIFIED = re.compile(rb"[\xa1-\xa3\xb0-\xd7][\xa1-\xfe]")
MIN_CHARACTERS = 10
"""Fewer different characters than this fit several encodings by chance."""


def name_code_page(words: Collection[bytes]) -> str | None:
    """Return the key of `TEXT_ENCODINGS` in which `words` are likely to be written, if any."""
    for name, fits in CODE_PAGES.items():
        text = b" ".join(words).decode(TEXT_ENCODINGS[name], "replace")
        characters = NOT_ASCII.findall(text)
        if characters and text.count("\ufffd") * 50 <= len(characters) and fits(text, characters):
            return name
    return None


def _share(characters: list[str], codec: str, pattern: bytes) -> float:
    """The share of the characters whose bytes in `codec` start with `pattern`."""
    start = re.compile(pattern)
    return sum(bool(start.match(c.encode(codec, "ignore"))) for c in characters) / len(characters)


def _is_japanese(_: str, characters: list[str]) -> bool:
    kana = _share(characters, "euc_jp", rb"[\xa4\xa5]")
    common = _share(characters, "euc_jp", rb"[\xa1\xa3-\xa5\xb0-\xcf]")
    return len(set(characters)) >= MIN_CHARACTERS and kana >= 0.1 and common >= 0.9


def _is_korean(_: str, characters: list[str]) -> bool:
    # Half of the frequent Chinese characters have the bytes of a Hangul syllable.
    syllables = {character for character in characters if "가" <= character <= "힣"}
    common = _share(characters, "cp949", rb"[\xa1-\xa4\xb0-\xc8][\xa1-\xfe]")
    return len(syllables) >= MIN_CHARACTERS and common >= 0.95


def _is_big5(_: str, characters: list[str]) -> bool:
    # The second byte is never ASCII in simplified Chinese, and always in the °C of Windows-1252.
    with_ascii = _share(characters, "cp950", rb".[\x40-\x7e]")
    common = _share(characters, "cp950", rb"[\xa1-\xc6]")
    return len(set(characters)) >= MIN_CHARACTERS and 0.15 <= with_ascii <= 0.85 and common >= 0.85


def _is_cyrillic(text: str, characters: list[str]) -> bool:
    # Greek and Hebrew have letters in the same places, but other frequent ones.
    frequent = _share(characters, "cp1251", "[оеаинтсрвлі]".encode("cp1251"))
    in_words = sum(map(len, re.findall("[\u0400-\u04ff]{3,}", text))) / len(characters)
    return len(set(characters)) >= MIN_CHARACTERS and frequent >= 0.5 and in_words >= 0.8


def _is_gb18030(text: str, characters: list[str]) -> bool:
    def count_frequent(found: list[str]) -> tuple[int, int]:
        """How many are frequent in simplified Chinese, and how many in either script."""
        codes = ((c.encode("gb18030"), c.encode("cp950", "ignore")) for c in found)
        kinds = [
            (bool(SIMPLIFIED.match(gb)), b"\xa4" <= big5 < b"\xc7")
            for gb, big5 in codes
            if gb[0] != gb[-1]
        ]
        return sum(simplified for simplified, _ in kinds), sum(map(any, kinds))

    # Windows-1252 has such pairs of bytes too: in a word (AÇÃO), or as a repeated sign (»»). An
    # accent and a letter (él) may be a traditional character, so those do not suffice.
    european = [c for c in LONE_IN_A_WORD.findall(text) if max(c.encode("gb18030")) >= 0xC0]
    (simplified, either), by_chance = count_frequent(characters), count_frequent(european)
    total = len(characters)
    return simplified - by_chance[0] >= 0.3 * total and either - by_chance[1] >= 0.6 * total


CODE_PAGES: dict[str, Callable[[str, list[str]], bool]] = {
    "shift_jis": _is_japanese,
    "euc-jp": _is_japanese,
    "euc-kr": _is_korean,
    "big5": _is_big5,
    "windows-1251": _is_cyrillic,
    "gb18030": _is_gb18030,  # last, because most of the others are valid in it
}
