"""Text is decoded by its byte order mark, or else the stated encoding, or else as UTF-8."""

import json

import pytest

from fedtrain.contract import TEXT_ENCODINGS, normalize_encoding
from fedtrain.errors import ContractError, DataError
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.decoding import BLOCK, UNDECODED
from fedtrain.recipes.data.record_types import Location
from tests.support.recipes.parts import a_reader

CHINESE = "患者因胃炎入院，给予抑酸护理后好转。"
JAPANESE = "患者は胃炎のため入院し、治療の後に症状が改善しました。"
RUSSIAN = "Пациент поступил с жалобами на кашель и высокую температуру."
TEXTS = [
    ("gb18030", CHINESE),
    ("gb18030", "男 女"),
    ("big5", "患者因發燒與頭痛入院，經過治療後症狀緩解。"),
    ("shift_jis", JAPANESE),
    ("euc-jp", JAPANESE),
    ("euc-kr", "환자는 위염으로 입원하였으며 치료 후 증상이 호전되었습니다."),
    ("tis-620", "ผู้ป่วยมีอาการไอและมีไข้สูง"),
    ("windows-1250", "Platba kartou číslo 7 ještě nepřišla"),
    ("windows-1251", RUSSIAN),
    ("cp866", RUSSIAN),
    ("windows-1252", "Größe und „Spaß“"),  # whose last two bytes are valid UTF-8
    ("windows-1252", "«\xa0café\xa0» à l’été"),
    ("windows-1254", "numaralı ödemem hesabıma ulaşmadı"),
]
FILES = {
    "a.conll": "".join(f"{character} O\n" for character in CHINESE),
    "english.csv": f"text,ward\n{CHINESE},1\n",
    "chinese.csv": f"主诉,科室\n{CHINESE},内科\n",
    "a.jsonl": json.dumps({"text": CHINESE}, ensure_ascii=False),
    "a.txt": CHINESE,
}
both_modes = pytest.mark.parametrize("private", [False, True])


@pytest.fixture
def read(tmp_path):
    def read(name, content, *, private=False, **given):
        """The text of each record, or None if it is unusable."""
        (tmp_path / name).write_bytes(content)
        columns = Columns({"text": "主诉"} if name == "chinese.csv" else {}, [(("text",), ())])
        read.notes = []
        options = DataOptions(files=(), private=private, one_record_per_patient=True, **given)
        reader = a_reader("TokenClassification", options, labels=["flu"])
        read_file = reader.read_file if name.endswith(".conll") else reader.files.read
        records = read_file(tmp_path / name, columns, Location(name), read.notes)
        values = [record.values if isinstance(record.values, dict) else {} for record in records]
        texts = ["".join(one.get("text") or one.get("tokens") or "\ud800") for one in values]
        return [None if UNDECODED.search(text) else text for text in texts]

    return read


@pytest.mark.parametrize(("encoding", "text"), TEXTS)
def test_another_encoding_is_refused_until_it_is_stated(read, encoding, text):
    content = f"text\r\nflu\r\n{text}\r\n".encode(TEXT_ENCODINGS[encoding])
    message = r"a.csv, line 3: .*CSV UTF-8.*recipe.data.encoding"
    with pytest.raises(DataError, match=message) as error:
        read("a.csv", content)
    assert error.value.reason == "DataUnreadable"
    assert read("a.csv", content, encoding=encoding) == ["flu", text]


@both_modes
@pytest.mark.parametrize("name", FILES)
def test_the_stated_encoding_is_followed_unless_there_is_a_byte_order_mark(read, name, private):
    for codec in ("gb18030", "utf-8-sig", "utf-16"):
        content = FILES[name].encode(codec)
        assert read(name, content, encoding="gb18030", private=private) == [CHINESE]
        assert not read.notes


@pytest.mark.parametrize("given", [{}, {"private": True, "is_trial": True}], ids=["task", "trial"])
@pytest.mark.parametrize("name", FILES)
def test_every_format_is_refused_with_its_line(read, name, given):
    with pytest.raises(DataError, match=rf"{name}, line \d: .*recipe.data.encoding"):
        read(name, FILES[name].encode("gb18030"), **given)


@pytest.mark.parametrize(
    ("codec", "stated", "damage"),
    [
        ("utf-8", None, b"\xe9"),
        ("utf-8", "utf-8", b"\xe9"),
        ("utf-8-sig", None, b"\xe9"),
        ("gb18030", "gb18030", b"\x81\n"),
        ("cp1252", "windows-1252", b"\x81"),
        ("utf-16", None, b"\xd8\xd8"),
        ("utf-16", None, b"x"),
    ],
)
def test_one_invalid_byte_is_found_anywhere(read, codec, stated, damage):
    content = ("text\n" + "é\n" * BLOCK).encode(codec) + damage
    with pytest.raises(DataError, match=f"a.csv, line {BLOCK + 2}: "):
        read("a.csv", content, encoding=stated)


@pytest.mark.parametrize("encoding", ["utf-16le", "utf-16be"])
def test_utf_16_without_a_mark_is_stated_too(read, encoding):
    content = "cough".encode(encoding)
    with pytest.raises(DataError, match=r"line 1: .*utf-16"):
        read("a.txt", content)
    assert read("a.txt", content, encoding=encoding) == ["cough"]


@pytest.mark.parametrize("damage", [b"", b" caf\xe9"])
@pytest.mark.parametrize(
    ("text", "stated"),
    [(CHINESE, "gb18030"), ("Größe", "windows-1252"), (RUSSIAN, "utf-16le")],
)
def test_a_stated_encoding_does_not_garble_utf_8(read, text, stated, damage):
    with pytest.raises(DataError, match=f"is UTF-8, not {stated}"):
        read("a.txt", text.encode() + damage, encoding=stated)


def test_ascii_fits_every_encoding_but_utf_16(read):
    for name in TEXT_ENCODINGS.keys() - {"utf-16le", "utf-16be"}:
        assert read("a.txt", b"cold", encoding=name) == ["cold"]
    with pytest.raises(DataError, match="is UTF-8"):
        read("a.txt", b"cold", encoding="utf-16le")


@pytest.mark.promise
@pytest.mark.parametrize(
    ("codec", "stated", "odd"),
    [
        ("utf-8", None, b"caf\xe9"),
        ("utf-8", None, CHINESE.encode("gb18030")),
        ("utf-8", None, "cough".encode("utf-16")),
        ("cp1252", "windows-1252", b"\x81"),
        ("cp1252", "windows-1252", "Übel".encode() * 50),  # makes the file almost wholly UTF-8
        ("gb18030", "gb18030", CHINESE.encode() * 50),
        ("utf-16-le", "utf-16le", b"\0\xd8"),
        ("utf-16-be", "utf-16be", b"\xdc\0"),
    ],
    ids=range(8),
)
def test_with_a_budget_no_record_fails_the_task_or_decides_the_encoding(read, codec, stated, odd):
    others = ["Größe", "café", "flu"]
    for at in range(len(others) + 1):
        lines = [text.encode(codec) for text in ("text", *others)]
        lines.insert(at + 1, odd)
        found = read("a.csv", "\n".encode(codec).join(lines), encoding=stated, private=True)
        del found[at]
        assert found == others
        assert [note.is_warning for note in read.notes] == [True]


def test_with_a_budget_an_undecodable_record_is_skipped_and_its_owner_told(read):
    assert read("a.csv", "text\nflu\nčíslo\n".encode("cp1250"), private=True) == ["flu", None]
    assert "a.csv, line 3" in read.notes[0]


@pytest.mark.promise
def test_with_a_budget_the_records_do_not_change_the_message_about_a_header(read):
    messages = set()
    for record in (CHINESE, "cough"):
        with pytest.raises(DataError) as error:
            read("a.csv", f"note\n{record}\n".encode("gb18030"), private=True)
        messages.add(str(error.value))
    assert len(messages) == 1


@pytest.mark.promise
@pytest.mark.parametrize(
    ("encoding", "text"),  # whose second bytes are \ and |
    [("gb18030", "乗亅"), ("big5", "功四"), ("shift_jis", "表ポ"), ("euc-kr", "똠방")],
)
@pytest.mark.parametrize(
    ("name", "start", "line"),
    [
        ("a.csv", "text|n\n", "{0}|{0}\n"),
        ("a.csv", "text,n\n", '"{0}\n{0}",{0}\n'),
        ("a.jsonl", "", '{{"text":"{0}"}}\n'),
        ("a.json", "[", '{{"text":"{0}"}},'),
        ("a.conll", "", "{0} O\n\n"),
    ],
)
def test_an_invalid_byte_spoils_only_its_own_record(read, encoding, text, name, start, line):
    codec = TEXT_ENCODINGS[encoding]
    start, good = start.encode(), line.format(text).encode(codec)
    [expected] = read(name, start + good, encoding=encoding, private=True)
    assert expected.startswith(text)
    for damage in (b"\x81", b"\x95", b"\x810", b"\x810\x81", b"\xe4", b"\xfc"):
        bad = line.format("@").encode().replace(b"@", damage)
        found = read(name, start + good + bad + good + bad, encoding=encoding, private=True)
        assert [one for one in found if one] == [expected] * 2


def test_only_text_encodings_are_accepted():
    spellings = ("GBK", "cp1251", "Shift-JIS", "latin-1", "UTF8", *TEXT_ENCODINGS)
    names = ("gb18030", "windows-1251", "shift_jis", "windows-1252", "utf-8", *TEXT_ENCODINGS)
    assert tuple(map(normalize_encoding, spellings)) == names
    for name in ("base64", "rot13", "unicode_escape", "utf-7", "iso2022_jp", "gb", "\0"):
        with pytest.raises(ContractError, match=r"recipe.data.encoding: .*gb18030"):
            DataOptions(files=(), encoding=name)
