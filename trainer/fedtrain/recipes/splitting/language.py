"""Recognizes English, which the smallest models read, and Chinese, which few of them can tag."""

import re

_WORD = re.compile(r"[^\W\d_]+")
_CONTRACTION = re.compile(r"(?<=\w)['\u2019`\u00b4]ve\b")
"""The end of "I've" is Turkish for "and"."""
_HAN = re.compile(r"[\u3400-\u9fff]")
_KANA_OR_HANGUL = re.compile(r"[\u3041-\u30fa\uac00-\ud7a3]")
# Frequent words that hardly any other language has, and those that English does not have.
_ENGLISH = """
    the and of with that this what why how when where which who you your my it its have has are
    were been not does did can could would should from for to by or but they she there please
"""
_FOREIGN = """
    der das und ich nicht ist ein eine mit von mein meine wie le les des une est je pas pour mon
    du avec el los las que por una para del il che di della sono não uma het een ik niet van och
    jag inte att jeg ikke og på się nie jest na ja ei bir ve için yang dan saya tidak ang ng
"""
ENGLISH, FOREIGN = frozenset(_ENGLISH.split()), frozenset(_FOREIGN.split())
SAMPLE_CHARACTERS = 300


class LanguageCount:
    """Counts words in the beginning of each text."""

    def __init__(self) -> None:
        self._words = self._english = self._foreign = 0
        self._letters = self._han = self._kana_or_hangul = 0

    def add(self, text: str) -> None:
        words = _WORD.findall(_CONTRACTION.sub(" have", text[:SAMPLE_CHARACTERS].lower()))
        self._words += len(words)
        self._english += sum(word in ENGLISH for word in words)
        self._foreign += sum(word in FOREIGN or not word.isascii() for word in words)
        letters = "".join(words)
        self._letters += len(letters)
        self._han += len(_HAN.findall(letters))
        self._kana_or_hangul += len(_KANA_OR_HANGUL.findall(letters))

    @property
    def is_english(self) -> bool:
        """False if in doubt, because a multilingual model reads English too."""
        return self._english > 0.04 * self._words and self._foreign < 0.015 * self._words

    @property
    def has_chinese(self) -> bool:
        """Whether a notable part is Chinese. Japanese and Korean use its characters too."""
        return self._han > 0.03 * self._letters and self._kana_or_hangul < 0.1 * self._han
