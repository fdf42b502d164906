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
    def is_common(character: str) -> bool:
        code, traditional = character.encode("gb18030"), character.encode("cp950", "ignore")
        is_simplified = re.match(rb"[\xa1-\xa3\xb0-\xd7][\xa1-\xfe]", code) is not None
        return code[0] != code[-1] and (is_simplified or b"\xa4" <= traditional < b"\xc7")

    # Windows-1252 has such pairs of bytes too: in a word (AÇÃO), or as a repeated sign (»»).
    european = [c for c in LONE_IN_A_WORD.findall(text) if max(c.encode("gb18030")) >= 0xC0]
    common = sum(map(is_common, characters)) - sum(map(is_common, european))
    return common >= 0.6 * len(characters)


CODE_PAGES: dict[str, Callable[[str, list[str]], bool]] = {
    "shift_jis": _is_japanese,
    "euc-jp": _is_japanese,
    "euc-kr": _is_korean,
    "big5": _is_big5,
    "windows-1251": _is_cyrillic,
    "gb18030": _is_gb18030,  # last, because most of the others are valid in it
}
