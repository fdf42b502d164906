"""Files as hospitals export them give the same tokens, or an error that quotes nothing."""

import csv
import io
import json
import pickle
from concurrent.futures import ThreadPoolExecutor

import openpyxl
import pyarrow
import pyarrow.parquet
import pytest
import transformers

from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions
from tests.support.recipes.records import decode, load, make_tokenizer, prepare

pytestmark = pytest.mark.thorough

HEADER = ("prompt", "completion")
ROWS = [('Fieber, "hoch"; Übelkeit\nseit gestern', "007"), ("NA", "Größe"), ("cough", "12")]
RECORDS = [dict(zip(HEADER, row, strict=True)) for row in ROWS]
GOOD = '{"prompt": "a", "completion": "b"}\n'


def table(separator=",", header=HEADER) -> str:
    out = io.StringIO()
    csv.writer(out, delimiter=separator).writerows([header, *ROWS])
    return out.getvalue()


def workbook() -> bytes:
    book, out = openpyxl.Workbook(), io.BytesIO()
    for row in [("Export",), (), HEADER, (ROWS[0][0], 7), ROWS[1], (), ("cough", 12)]:
        book.active.append(row)
    book.active["B4"].number_format = "000"
    book.save(out)
    return out.getvalue()


def parquet() -> bytes:
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(RECORDS), out := io.BytesIO())
    return out.getvalue()


SPELLINGS = {
    "a.jsonl": "\n".join(map(json.dumps, RECORDS)),
    "a.json": json.dumps(RECORDS, indent=2),
    "wrapped.json": json.dumps({"data": RECORDS}),
    "alpaca.csv": table(header=("instruction", "output")),
    "windows.csv": ("Export\r\n\r\n" + table(";", ("PROMPT", "Completion")) + ";").encode("cp1252"),
    "bom.tsv": table("\t").encode("utf-8-sig"),
    "unicode.txt": table("\t").encode("utf-16"),
    "unmarked.csv": table().encode("utf-16-be"),
    "spare.csv": table().replace("\r\n", ",\r\n").replace("completion,", "completion"),
    "windows.json": json.dumps(RECORDS, ensure_ascii=False).encode("cp1252"),
    "sharegpt.jsonl": "\n".join(
        json.dumps({"conversations": [{"from": "human", "value": q}, {"from": "gpt", "value": a}]})
        for q, a in ROWS
    ),
    "a.xlsx": workbook(),
    "a.parquet": parquet(),
}
ENCODINGS = {"windows.csv": "cp1252", "windows.json": "cp1252", "unmarked.csv": "utf-16be"}


@pytest.mark.parametrize("private", [False, True])
@pytest.mark.parametrize("name", SPELLINGS)
def test_every_format_gives_the_same_tokens(tmp_path, name, private):
    options = {"private": private, "one_record_per_patient": private}
    train, test = load(tmp_path, name, SPELLINGS[name], encoding=ENCODINGS.get(name), **options)
    assert decode(train) == [(f"{q}\n{a}<eos>", f"{a}<eos>") for q, a in ROWS]
    assert test is None


def test_each_text_file_of_a_folder_is_a_record(tmp_path):
    (tmp_path / "notes").mkdir()
    for name in ("a.txt", "b.md", ".hidden"):
        (tmp_path / "notes" / name).write_text(name)
    assert decode(load(tmp_path, "notes")[0]) == [("a.txt<eos>",) * 2, ("b.md<eos>",) * 2]


BROKEN = {
    "quote.csv": ('prompt,completion\na,b\n"SECRET,b\n', "DataUnreadable", "line 3"),
    "headless.csv": ("SECRET,SECRET\n", "ColumnMissing", "line 1"),
    "wide.csv": ("prompt,completion\nSECRET,a,b\n", "UnusableRecords", "line 2"),
    "cyrillic.csv": ("text\nSECRET кашель".encode("cp1251"), "DataUnreadable", "line 2"),
    "cut.jsonl": (GOOD + '{"prompt": "SECRET', "UnusableRecords", "line 2"),
    "empty.jsonl": (GOOD + '{"prompt": "SECRET"}', "UnusableRecords", "line 2: column completion"),
    "cut.json": (f'[{GOOD},{{"prompt": SECRET}}]', "DataUnreadable", "line 2"),
    "large.jsonl": (GOOD + "SECRET" * 200_000, "RecordTooLarge", "line 2"),
    "bad.xlsx": ("SECRET", "DataUnreadable", ""),
    "bad.parquet": ("SECRET", "DataUnreadable", ""),
}


@pytest.mark.parametrize("name", BROKEN)
def test_an_error_names_the_place_and_no_value(tmp_path, capsys, name):
    content, reason, place = BROKEN[name]
    with pytest.raises(DataError) as caught:
        load(tmp_path, name, content)
    assert caught.value.reason == reason
    assert f"{name}, {place}".removesuffix(", ") in str(caught.value)
    assert "SECRET" not in str(caught.value) + capsys.readouterr().err
    assert caught.value.__context__ is None


def test_a_few_unusable_records_are_skipped_and_counted(tmp_path, capsys):
    long = json.dumps({"prompt": "a", "completion": "b" * 20})
    train, _ = load(tmp_path, "a.jsonl", GOOD * 60 + "SECRET\n" * 5 + long, max_length=8)
    log = capsys.readouterr().err
    assert (len(train), len(train[-1]["labels"])) == (61, 8)
    assert all(part in log for part in ("read 66", "skipped 5", "cut 1", "line 61"))
    assert "SECRET" not in log
    with pytest.raises(DataError):
        load(tmp_path, "a.jsonl", GOOD * 60 + "SECRET\n" * 6)


@pytest.mark.promise
def test_held_out_patients_stay_whole_and_the_same_when_the_file_grows(tmp_path):
    def split(count):
        rows = "id,note\n" + "".join(f"{n % 40},{n % 40} {n}\n" for n in range(count))
        sets = load(
            tmp_path, "a.csv", rows, hold_out=0.3, columns={"patient": "id", "text": "note"}
        )
        assert sum(map(len, sets)) == count
        return [{text.split()[0] for text, _ in decode(each)} for each in sets]

    train, test = split(40)
    assert 4 < len(test) < 20
    assert split(120) == [train, test]


def test_other_options_replace_the_tokens(tmp_path):
    for length in (8, 9):
        load(tmp_path, "a.jsonl", GOOD, max_length=length)
    assert len({file.parent for file in (tmp_path / ".c").rglob("*.values")}) == 1


def test_callers_at_once_share_one_cache_that_is_reused(tmp_path):
    (tmp_path / "a.jsonl").write_text(GOOD * 50)
    make_tokenizer()
    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda _: load(tmp_path, "a.jsonl")[0], range(3)))
    (ids,) = tmp_path.rglob("kept.values")
    written = ids.stat().st_mtime_ns
    assert len(pickle.loads(pickle.dumps(load(tmp_path, "a.jsonl")[0]))) == 50
    assert ([len(each) for each in results], ids.stat().st_mtime_ns) == ([50] * 3, written)


@pytest.mark.release
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("shape", ["messages", "prompt", "text"])
def test_tokens_and_labels_are_those_of_trl(tmp_path, shape):
    import datasets
    import trl

    tokenizer = transformers.AutoTokenizer.from_pretrained("HuggingFaceTB/SmolLM2-135M-Instruct")
    pairs = [
        [{"role": "user", "content": q}, {"role": "assistant", "content": a}]
        for q, a in [*ROWS, ("long", "word " * 200)]
    ]
    ours = theirs = [{"messages": pairs[0] + pair} for pair in pairs]
    if shape == "prompt":
        ours = [{"prompt": q["content"], "completion": a["content"]} for q, a in pairs]
        theirs = [{"messages": pair} for pair in pairs]
    elif shape == "text":
        ours = theirs = [{"text": q["content"] + a["content"]} for q, a in pairs]
    (tmp_path / "a.json").write_text(json.dumps(ours))
    train, _ = prepare(tmp_path, DataOptions(files=("a.json",), max_length=99), tokenizer, tmp_path)
    config = transformers.GPT2Config(vocab_size=len(tokenizer), n_embd=4, n_layer=1, n_head=1)
    oracle = trl.SFTTrainer(
        transformers.GPT2LMHeadModel(config),
        trl.SFTConfig(
            str(tmp_path), max_length=99, assistant_only_loss=shape != "text", use_cpu=True
        ),
        train_dataset=datasets.Dataset.from_list(theirs),
        processing_class=tokenizer,
    )
    expected = oracle.train_dataset.select_columns(["input_ids", "labels"]).to_list()
    if shape == "text":  # TRL drops the later windows of the last text.
        train = [train[at] for at in range(len(expected))]
    for record, (ids, labels) in zip(train, (row.values() for row in expected), strict=True):
        # TRL also keeps and learns the line end after a stop token, which no model gets to write.
        follows = [False, *(token == tokenizer.eos_token_id for token in ids[:-1])]
        labels = [-100 if skip else label for label, skip in zip(labels, follows, strict=True)]
        end = len(ids) - follows[-1]
        assert (record["input_ids"], record["labels"]) == (ids[:end], labels[:end])


def test_test_files_are_not_trained_on(tmp_path):
    (tmp_path / "train.jsonl").write_text(GOOD * 3)
    (tmp_path / "test.jsonl").write_text(GOOD)
    assert [len(each) for each in load(tmp_path, "*.jsonl", test_files=("test.*",))] == [3, 1]


def test_only_a_participant_without_test_files_holds_records_out(tmp_path):
    records = (json.dumps({"prompt": f"q{n}", "completion": "a"}) for n in range(40))
    (tmp_path / "train.jsonl").write_text("\n".join(records))
    options = {"test_files": ("test.*", "dev.*"), "hold_out": 0.3}
    held = load(tmp_path, "*.jsonl", hold_out=0.3)[1]
    assert list(load(tmp_path, "*.jsonl", **options)[1]) == list(held) != []
    (tmp_path / "test.jsonl").write_text(GOOD)
    with pytest.raises(DataError, match=r"matches dev\.\*"):
        load(tmp_path, "*.jsonl", **options)
    (tmp_path / "dev.jsonl").write_text(GOOD)
    assert [len(each) for each in load(tmp_path, "*.jsonl", **options)] == [40, 2]


@pytest.mark.parametrize("private", [False, True])
def test_a_json_list_may_be_longer_than_the_window_that_reads_it(tmp_path, private):
    options = {"private": private, "one_record_per_patient": private}
    train, _ = load(tmp_path, "a.json", json.dumps(RECORDS * 400, indent=20), **options)
    assert list(train) == list(load(tmp_path, "b.json", json.dumps(RECORDS))[0]) * 400


def test_an_empty_last_column_does_not_hide_a_separator_without_quotes(tmp_path):
    header, good = "prompt,completion,note\n", "a,b,\n"
    with pytest.raises(DataError, match="line 3: the row has more cells"):
        load(tmp_path, "a.csv", header + good + "fever, cough,b,\n")
    train, _ = load(tmp_path, "a.csv", header + "a,b,c,\n" * 2 + good)
    assert len(train) == 3, "a file may end its rows with a separator"


@pytest.mark.promise
def test_patients_are_held_out_whole_although_the_first_json_record_has_none(tmp_path):
    rows = [{"text": "x"}, *({"text": f"{n % 20} {n}", "patient": n % 20} for n in range(200))]
    sets = load(tmp_path, "a.jsonl", "\n".join(map(json.dumps, rows)), hold_out=0.3)
    train, test = ({text.split()[0] for text, _ in decode(each)} for each in sets)
    assert test
    assert not train & test


def test_a_repeated_header_is_no_record_and_must_keep_the_order(tmp_path):
    records, _ = load(tmp_path, "a.csv", "prompt,completion\na,b\nPrompt,Completion\nc,d\n")
    assert len(records) == 2
    with pytest.raises(DataError, match="line 3") as raised:
        load(tmp_path, "b.csv", "prompt,completion\na,b\ncompletion,prompt\nd,c\n")
    assert raised.value.reason == "DataUnreadable"


@pytest.mark.parametrize("columns", [8_000, 30_000])
def test_a_header_may_be_wider_than_a_block(tmp_path, columns):
    header = ",".join(["text", *(f"gene_{n:05}" for n in range(columns))])
    found, _ = load(tmp_path, "a.csv", f"{header}\na{',1' * columns}\n")
    assert decode(found) == [("a<eos>", "a<eos>")]


def test_a_header_past_the_limit_is_refused_as_such(tmp_path):
    with pytest.raises(DataError, match="the header has more than 1,000,000 characters"):
        load(tmp_path, "a.csv", "text" + ",column" * 200_000 + "\na\n")


@pytest.mark.parametrize(("long", "is_warned"), [(3, False), (4, True)])
def test_cut_records_get_a_warning_above_a_few_percent(tmp_path, capfd, long, is_warned):
    answers = ["b" * 20] * long + ["b"] * (100 - long)
    rows = "".join(f"a,{answer}\n" for answer in answers)
    load(tmp_path, "a.csv", f"prompt,completion\n{rows}", max_length=10)
    warning = f"warning: recipe.data.files: {long} of 100 records lose text at maxLength 10"
    assert (warning in capfd.readouterr().err) == is_warned
