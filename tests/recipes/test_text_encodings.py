"""A file is read in the encoding that is stated, and is not garbled in silence without one."""

import json

import pytest

from fedtrain.contract import TEXT_ENCODINGS, normalize_encoding
from fedtrain.errors import ContractError, DataError
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.decoding import UNDECODED, guess_encoding
from fedtrain.recipes.data.record_types import Location
from tests.support.recipes.parts import Options, a_reader

CHINESE = "患者因胃炎入院，给予抑酸护理后好转。"
JAPANESE = "患者は胃炎のため入院し、治療の後に症状が改善しました。"
TEXTS = [
    ("gb18030", CHINESE),
    ("gb18030", "患者因發燒與頭痛入院，經過治療後症狀緩解。"),
    ("gb18030", "男 女"),
    ("big5", "患者因發燒與頭痛入院，經過治療後症狀緩解。"),
    ("shift_jis", JAPANESE),
    ("euc-jp", JAPANESE),
    ("euc-kr", "환자는 위염으로 입원하였으며 치료 후 증상이 호전되었습니다."),
    ("windows-1251", "Пациент поступил с жалобами на кашель и высокую температуру."),
]
EUROPEAN = [
    "Größe, Übelkeit und Fieber über 38 °C",
    "INFORMAÇÃO",
    "»» «CAFÉS» à l’été",
    "HYVÄÄ PÄIVÄÄ",
    "él",
    "It’s, I’d, we’ll, don’t, I’m, we’ve, we’re “A “B “C “D",
    "5°C 9°F 3µg 2µl 1µm 4µs ±a ±b ¿Qu ¿Co ¡Ho",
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
        options = Options(files=(), private=private, one_record_per_patient=True, **given)
        reader = a_reader("TokenClassification", options, labels=["flu"])
        read_file = reader.read_file if name.endswith(".conll") else reader.files.read
        records = read_file(tmp_path / name, columns, Location(name), read.notes)
        values = [record.values if isinstance(record.values, dict) else {} for record in records]
        texts = ["".join(one.get("text") or one.get("tokens") or "\ud800") for one in values]
        return [None if UNDECODED.search(text) else text for text in texts]

    return read


@pytest.mark.parametrize(("encoding", "text"), TEXTS)
def test_the_likely_encoding_is_named(tmp_path, encoding, text):
    path = tmp_path / "a"
    path.write_bytes(b"ASCII\n" * 20_000 + text.encode(TEXT_ENCODINGS[encoding]))
    assert guess_encoding(path) == encoding
    for unicode in (text.encode(), text.encode() * 2 + b" \xff", text.encode("utf-16")):
        path.write_bytes(unicode)
        assert guess_encoding(path) is None


@pytest.mark.parametrize("text", EUROPEAN)
def test_windows_1252_needs_no_setting(read, text):
    assert read("a.txt", text.encode("cp1252")) == [text]


@both_modes
@pytest.mark.parametrize("name", FILES)
def test_the_stated_encoding_is_followed_unless_there_is_a_byte_order_mark(read, name, private):
    for codec in ("gb18030", "utf-8-sig", "utf-16"):
        content = FILES[name].encode(codec)
        assert read(name, content, encoding="gb18030", private=private) == [CHINESE]
        assert not read.notes


@pytest.mark.parametrize("name", FILES)
def test_gb18030_is_refused_with_its_name_and_the_remedy(read, name):
    with pytest.raises(DataError, match=r"recipe.data.encoding to gb18030.*UTF-8") as error:
        read(name, FILES[name].encode("gb18030"))
    assert error.value.reason == "DataUnreadable"


@pytest.mark.parametrize("given", [{"private": True}, {"reading": 1}])
def test_a_budget_or_a_started_training_gets_a_warning_instead(read, given):
    assert read("a.conll", "男 O\n， O\n".encode("gb18030"), **given) == ["ÄÐ£¬"]
    assert any("warning" in note and "gb18030" in note for note in read.notes)


@pytest.mark.parametrize("given", [{"private": True}, {"reading": 1}])
def test_a_header_in_another_encoding_is_not_called_missing(read, given):
    with pytest.raises(DataError, match=r"recipe.data.encoding to gb18030"):
        read("chinese.csv", FILES["chinese.csv"].encode("gb18030"), **given)


@pytest.mark.promise
def test_with_a_budget_the_records_do_not_change_the_message_about_a_header(read):
    messages = set()
    for record in (CHINESE, "cough"):
        with pytest.raises(DataError) as error:
            read("a.csv", f"note\n{record}\n".encode("gb18030"), private=True)
        messages.add(str(error.value))
    assert len(messages) == 1


def test_utf_8_is_not_garbled_in_silence_by_a_wrong_setting(read):
    with pytest.raises(DataError, match="is UTF-8"):
        read("a.txt", CHINESE.encode(), encoding="gb18030")
    read("a.txt", CHINESE.encode(), encoding="gb18030", private=True)
    assert any("warning" in note and "is UTF-8" in note for note in read.notes)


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
