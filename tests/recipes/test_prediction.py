"""`predict` scores a test file as the evaluation did, and keeps its input's rows and columns."""

import csv
import io
import json
import re
import unicodedata

import openpyxl
import pytest

from fedtrain import contract
from fedtrain.contract import RECIPE_FILE, WHOLE_LENGTH
from fedtrain.recipes.prediction import program
from fedtrain.recipes.prediction.rows import inherit_encoding
from fedtrain.recipes.token_classification.recipe import TokenClassification
from tests.support.recipes import encoder_decoder, tagging
from tests.support.recipes.classifier import LABELS, ClassifierSite, make_rows
from tests.support.recipes.prediction import publish
from tests.support.recipes.sft import Site, a_model


def evaluate(site):
    site.run(task := site.exchange.evaluate(round=0))
    return site.exchange.receipt(task).metrics


def write_lines(path, records):
    path.write_text("".join(json.dumps(record) + "\n" for record in records))
    return path


def read_predictions(text):
    return [json.loads(line)["prediction"] for line in text.splitlines()]


def read_table(text):
    return list(csv.reader(io.StringIO(text.removeprefix("\ufeff"), newline="")))


def ask(predict, model, question, *flags, code=0):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(question)))
        return predict(model, "-", *flags, code=code)


def compare_with_run(site, predict, truth):
    """Check the scores, and return the predictions, which must not depend on the truth."""
    reported, tests = contract.select_scores(evaluate(site)), site.data / "test.jsonl"
    printed = predict(site.out, tests)
    assert predict.scores == pytest.approx(reported, rel=1e-5)
    assert f"loss {predict.scores['loss']:.4g}" in printed.err
    records = map(json.loads, tests.read_text().splitlines())
    bare = ({name: record[name] for name in record.keys() - {truth}} for record in records)
    unscored = predict(site.out, write_lines(site.data / "new.jsonl", bare))
    assert read_predictions(unscored.out) == read_predictions(printed.out)
    assert "scores" not in unscored.err
    return read_predictions(printed.out)


@pytest.mark.thorough
@pytest.mark.parametrize("words", ["", "--freeze-base", "--lora --multi-label"])
def test_labels_get_the_scores_of_the_run(tmp_path, monkeypatch, predict, words):
    site = ClassifierSite(tmp_path, monkeypatch)
    site.write("test", rows := make_rows(30, LABELS, seed=2, multi_label="multi" in words))
    publish(site, *words.split())
    predicted = compare_with_run(site, predict, "label")
    pairs = zip(predicted, rows, strict=True)
    right = [(own if "multi" in words else [own]) == sorted(true) for own, (_, true) in pairs]
    assert sum(right) / len(rows) == pytest.approx(predict.scores["accuracy"])


@pytest.mark.thorough
@pytest.mark.parametrize(("kind", "words"), [("llama", ["--lora"]), ("t5", [])])
def test_answers_get_the_scores_of_the_run(tmp_path, monkeypatch, predict, kind, words):
    site = Site(tmp_path, monkeypatch)
    if kind == "t5":
        for file in site.base.iterdir():
            file.unlink()
        encoder_decoder.save_base(kind, site.base)
    answer = " ".join(f"w{n}" for n in range(5, 30))
    records = ({"Q": f"w{5 + n} " * n, "C": f"w{20 + n}", "A": answer} for n in range(1, 7))
    write_lines(site.data / "test.jsonl", records)
    columns = [f"--column={pair}" for pair in ("prompt=Q", "context=C", "completion=A")]
    publish(site, *words, *columns, "--max-new-tokens=4", "--system-prompt=w9 w8")
    answers = compare_with_run(site, predict, "A")
    assert predict.scores["chrf"] > 0
    assert max(len(answer.split()) for answer in answers) == 4
    asked = ask(predict, site.out, b"w6\n\nw21\n")
    assert asked.out == f"{answers[0]}\n"
    assert "also read C" in asked.err

    turns = [{"role": role, "content": "w7"} for role in ("user", "assistant", "user")]
    chats = [turns, [*turns, {"role": "assistant", "content": "w8", "weight": 1}], turns[1:2]]
    file = write_lines(tmp_path / "chats.jsonl", ({"chat": chat} for chat in chats))
    first, second, third = read_predictions(predict(site.out, file, "--column=messages=chat").out)
    assert first == second is not None
    assert third is None

    (site.out / RECIPE_FILE).unlink()
    refusal = predict(site.out, file, "--text=Q", code=1).err
    assert re.search("--max-length.*--max-new-tokens.*--system-prompt", refusal)


@pytest.mark.thorough
def test_predict_names_the_fields_and_marks_only_the_rows_at_the_limit(
    tmp_path, monkeypatch, predict
):
    site = Site(tmp_path, monkeypatch)
    model = a_model()
    model.generation_config.eos_token_id = [2, 9, 13, 17, 30]  # so that some answers end early
    model.save_pretrained(site.base)
    publish(site, "--lora", "--max-new-tokens=3")
    records = ({"prompt": f"w{5 + n}", "completion": {"disease": "gout"}} for n in range(25))
    file = write_lines(tmp_path / "new.jsonl", records)
    printed = predict(site.out, file)
    longer = read_predictions(predict(site.out, file, "--max-new-tokens=9").out)
    rows = list(map(json.loads, printed.out.splitlines()))
    for row, answer in zip(rows, longer, strict=True):
        assert row["reason"] or row["prediction"] == answer
    assert {bool(row["reason"]) for row in rows} == {False, True}
    assert "'disease' 0" in printed.err
    assert predict.scores["valid_json"] == 0


@pytest.mark.thorough
def test_a_model_that_states_no_context_reads_the_length_of_its_training(
    tmp_path, monkeypatch, predict
):
    site = Site(tmp_path, monkeypatch)
    encoder_decoder.save_base("t5", site.base)
    publish(site, "--lora", "--max-new-tokens=2", max_length=WHOLE_LENGTH)
    records = [{"prompt": "w5 " * count, "completion": "w6"} for count in (1100, 10)]
    file = write_lines(tmp_path / "long.jsonl", records)
    assert "at maxLength 1024" in predict(site.out, file).err
    assert "maxLength" not in predict(site.out, file, "--max-length=8192").err


def test_entities_get_the_scores_of_the_run_and_offsets_into_the_file(
    tmp_path, monkeypatch, predict
):
    site = Site(tmp_path, monkeypatch)
    site.kind = TokenClassification
    for file in site.base.iterdir():
        file.unlink()
    tagging.save_base(site.base)
    tagging.write_notes(site.data / "test.jsonl", tagging.make_notes(12))
    publish(site, f"--labels={json.dumps(tagging.LABELS)}", "--lora")
    assert any(compare_with_run(site, predict, "spans"))

    text = "fl\u00fa has\n\ud55c acute gastritis and takes h\u00e9parin"
    other = unicodedata.normalize("NFD", text).replace("\n", " \r\n")
    file = write_lines(tmp_path / "new.jsonl", [{"text": text}, {"text": other}])
    plain, decomposed = read_predictions(predict(site.out, file).out)
    assert plain
    assert json.loads(ask(predict, site.out, other.encode()).out) == decomposed
    for one, two in zip(plain, decomposed, strict=True):
        found = unicodedata.normalize("NFC", other[two["start"] : two["end"]])
        assert found.split() == text[one["start"] : one["end"]].split() == one["text"].split()


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        site = ClassifierSite(tmp_path_factory.mktemp("classifier"), patch)
        publish(site, "--column=text=Message", "--column=label=Queue", "--column=patient=ID")
    return site.out


def test_a_question_gets_the_answer_that_it_gets_in_a_file(model, predict, tmp_path):
    file = write_lines(tmp_path / "a.jsonl", [{"Message": "w10 w11"}])
    expected = json.loads(predict(model, file).out)
    asked = ask(predict, model, "w10 w11\n".encode("utf-16le"), "--encoding=utf-16le")
    assert asked.out == f"{expected['prediction']}\n"
    assert f"probability {expected['probability']:.4f}" in asked.err
    assert ask(predict, model, "w10 w11\n".encode("utf-16")).out == asked.out


@pytest.mark.parametrize(
    ("question", "cause"),
    [(b" \n", "is empty"), (b"\xff", "--encoding"), (b"w" * 1_000_001, "name a file")],
    ids=["empty", "undecodable", "long"],
)
def test_an_unusable_question_is_refused(model, predict, question, cause):
    assert cause in ask(predict, model, question, code=1).err


def test_a_table_keeps_its_rows_and_columns(model, predict, tmp_path):
    rows = ["007;w10;-5", "8;;+3.2", "9;w11;x;y", "10;w12;=1+1"]
    (file := tmp_path / "a.csv").write_text("\n".join(["@n;message;Reason", *rows]))
    header, *table = read_table(predict(model, file).out)
    assert header == ["'@n", "message", "Reason", "", "prediction_2", "probability_2", "reason_2"]
    assert [";".join(row[:4]).rstrip(";") for row in table] == [*rows[:3], "10;w12;'=1+1"]
    assert [row[4] in LABELS and 1 / 3 <= float(row[5]) <= 1 for row in table] == [1, 0, 0, 1]
    assert [row[6].partition(";")[0] for row in table] == [
        *("", "column Message is empty", "the row has more cells than the header", "")
    ]


def test_sheets_may_differ_in_their_columns(model, predict, tmp_path):
    book = openpyxl.Workbook()
    for sheet, rows in [
        (book.active, [["Message", "a"], ["w10", 1]]),
        (book.create_sheet(), [["b", "Message"], [2, "w11"]]),
    ]:
        for row in rows:
            sheet.append(row)
    book.save(file := tmp_path / "a.xlsx")
    table = [row[:3] for row in read_table(predict(model, file).out)]
    assert table == [["Message", "a", "b"], ["w10", "1", ""], ["w11", "", "2"]]


def test_json_keeps_its_keys_and_numbers(model, predict, tmp_path):
    (file := tmp_path / "a.json").write_text('[{\n"N": 1.50,\n"Message": "w10\nw11"\n}, {}, 3]')
    first, empty, number = predict(model, file).out.splitlines()
    assert first.startswith('{ "N": 1.50, "Message": "w10\\nw11", "prediction": "w1')
    assert "Message" in json.loads(empty)["reason"]
    assert "line 5" in json.loads(number)["reason"]


def test_a_row_with_an_unknown_label_is_predicted_but_not_scored(model, predict, tmp_path):
    (file := tmp_path / "a.csv").write_text("Message,Queue\nw10,w10\nw11,other\nw12,\n")
    printed = predict(model, file)
    assert all(row[2] in LABELS for row in read_table(printed.out)[1:])
    assert "not scored: a.csv, line 3" in printed.err
    assert "scores for 1 record:" in printed.err


def test_rows_stay_in_order_beyond_one_chunk(model, predict, tmp_path, monkeypatch):
    texts = [text for text, _ in make_rows(9, LABELS, seed=3)]
    (file := tmp_path / "a.csv").write_text("\n".join(["Message", *texts]))
    together = read_table(predict(model, file).out)
    monkeypatch.setattr(program, "SORTED_TOGETHER", 1)
    alone = read_table(predict(model, file).out)
    assert [row[0] for row in together[1:]] == texts
    for one, other in zip(together[1:], alone[1:], strict=True):
        assert (one[1], float(one[2])) == (other[1], pytest.approx(float(other[2]), abs=2e-4))


def test_a_file_in_gb18030_needs_its_encoding(model, predict, tmp_path):
    (file := tmp_path / "a.csv").write_text("编号,主诉\n一,胸闷气短 w10\n", encoding="gb18030")
    refusal = predict(model, file, "--text=主诉", code=1).err
    assert "a.csv, line 1" in refusal
    assert "--encoding" in refusal
    printed = predict(model, file, "--text=主诉", "--encoding=gb18030")
    assert read_table(printed.out)[1][:2] == ["一", "胸闷气短 w10"]


@pytest.mark.parametrize(("codec", "inherited"), [("cp1250", "windows-1250"), ("utf-8", None)])
def test_a_file_has_the_encoding_of_the_training_unless_it_is_utf_8(tmp_path, codec, inherited):
    (file := tmp_path / "a.csv").write_text("text\nčíslo\n", encoding=codec)
    assert inherit_encoding(file, "windows-1250") == inherited


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("Text\nw10\n", "expected a column named Message"),
        ('Message,n\nw10,1\n"w11,2\nw12,3\n', "line 3: a quoted cell"),
        ("Message\n", "has no records"),
    ],
)
def test_an_unreadable_file_is_refused_before_any_output(model, predict, tmp_path, content, cause):
    (file := tmp_path / "a.csv").write_text(content)
    printed = predict(model, file, code=1)
    assert cause in printed.err
    assert not printed.out


def test_an_older_export_needs_its_text_column_named(model, predict, tmp_path):
    (file := tmp_path / "a.csv").write_text("text,Message\nw11,w10\n")
    without = f"--recipe-file={tmp_path / 'none'}"
    assert "--text COLUMN" in predict(model, file, without, code=1).err
    assert predict(model, file, without, "--text=Message").out == predict(model, file).out


def test_an_adapter_refuses_another_base_model(tmp_path, monkeypatch, predict):
    publish(site := ClassifierSite(tmp_path, monkeypatch), "--lora")
    with (site.base / "config.json").open("a") as file:
        file.write("\n")
    assert "as in training" in predict(site.out, site.data / "test.jsonl", code=1).err


@pytest.mark.parametrize(
    ("codec", "has_mark"), [("utf-8", False), ("utf-8-sig", True), ("utf-16", True)]
)
def test_only_plain_utf_8_gets_no_byte_order_mark(model, predict, tmp_path, codec, has_mark):
    (file := tmp_path / "a.csv").write_text("Message\nw10\n", encoding=codec)
    assert predict(model, file).out.startswith("\ufeff") == has_mark


def test_a_workbook_has_the_answers_of_standard_output(model, predict, tmp_path):
    (file := tmp_path / "a.csv").write_text("n,Message\n007,w10\n-x7,\n")
    header, first, second = read_table(predict(model, file).out)
    assert not predict(model, file, f"--out={tmp_path / 'b.xlsx'}").out
    rows = list(openpyxl.load_workbook(tmp_path / "b.xlsx").active.values)
    assert rows[0] == tuple(header)
    assert rows[1][:4] == (*first[:3], pytest.approx(float(first[3]), abs=1e-4))
    assert rows[2] == ("-x7", None, None, None, second[4])


@pytest.mark.parametrize(
    ("content", "cause"),
    [("n,Message\n1,\n", "no usable"), (f"n,Message\n1,w10\n{'x' * 32_768},w1\n", "row 3")],
    ids=["empty", "long cell"],
)
def test_a_failure_leaves_the_earlier_output(model, predict, tmp_path, content, cause):
    (file := tmp_path / "a.csv").write_text(content)
    (out := tmp_path / "b.xlsx").write_text("earlier")
    assert cause in predict(model, file, f"--out={out}", code=1).err
    assert out.read_text() == "earlier"
    assert sorted(tmp_path.iterdir()) == [file, out]
