"""`fedtrain init` on tables without a header and on nested lists, and the commands it suggests."""

import json
import re
import shlex
from collections import Counter
from pathlib import Path

import pytest

from tests.support.init_command import _in_empty_folder, init, offline, read_records, read_spec
from tests.support.recipes.tagging import a_tokenizer

__all__ = ["_in_empty_folder", "init", "offline"]  # fixtures

QUESTIONS = ("--each=data.paragraphs.qas", "--prompt=question", "--completion=answer")


def write(name, content, encoding="utf-8"):
    Path(name).write_text(content if isinstance(content, str) else json.dumps(content), encoding)
    return name


def phrases(line="{text}@{label}", count=30):
    rows = ({"text": f"Sales rose by {n}", "label": ["up", "down"][n % 2]} for n in range(count))
    return "".join(line.format(**row) + "\n" for row in rows)


def articles(more=lambda paragraph, number: {}):
    """30 paragraphs with three questions each."""

    def ask(p, n):
        return {"id": f"q{p}-{n}", "question": f"{p} why {n}?", "answer": f"so {p}-{n}"} | more(
            p, n
        )

    paragraphs = [
        {"id": f"p{p}", "context": f"passage {p}", "qas": [ask(p, n) for n in range(3)]}
        for p in range(30)
    ]
    data = [{"title": f"t{n}", "paragraphs": paragraphs[n::3]} for n in range(3)]
    return {"data": data, "version": 1}


def clients(*sizes):
    return {
        f"c{at}": [{"instruction": f"c{at} asks {n}", "response": f"{at} {n}"} for n in range(size)]
        for at, size in enumerate(sizes)
    }


def count_sides(column):
    """The number of pairs of a side of the split and a first word in `column`."""
    return len({(one[column].split()[0], side) for _, side, one in read_records()})


@pytest.mark.parametrize(
    ("name", "text", "flags"),
    [
        ("a.txt", phrases(), ["--header=text,label", "--separator=@"]),
        ("a.txt", phrases("{text}\t{label}"), ["--header=text,label"]),
        ("a.tsv", phrases("{label}\t{text}"), ["--header=label,text", r"--separator=\t"]),
        ("a.csv", phrases('"{label}","a,\nb","{text}"'), ["--header=label,title,text"]),
        ("a.txt", "label_!_text\n" + phrases("{label}_!_{text}"), ["--separator=_!_"]),
        ("a.txt", phrases("{label} {text}"), ["--header=label,text", "--separator= "]),
    ],
    ids=range(6),
)
def test_a_table_may_lack_a_header_or_have_any_separator(init, name, text, flags):
    init(write(name, text), *flags)
    written = [f"{one['text']}@{one['label']}" for *_, one in read_records()]
    assert sorted(written) == sorted(phrases().splitlines())


def test_a_text_keeps_its_separators_and_quotes_and_a_short_line_is_counted(init):
    text = phrases() + 'Ask ir@example.com@up\n"Fine" , said Pöyry@up\nno label\n'
    words = write("a.txt", text, "cp1252"), "--header=text,label", "--separator=@"
    assert "a.txt, line 32" in init(*words, code=1)
    printed = init(*words, "--encoding=windows-1252")
    texts = {one["text"] for *_, one in read_records()}
    assert texts > {"Ask ir@example.com", '"Fine" , said Pöyry'}
    assert "a.txt, line 31" in printed
    assert "(first: a.txt, line 33)" in printed
    assert "1 of 33 records" in printed


@pytest.mark.parametrize("flags", [(), ("--split-by=title",), ("--participants=1",)])
def test_the_records_of_a_list_get_its_columns_and_stay_on_one_side(init, flags):
    init(write("a.json", articles()), *QUESTIONS, "--context=context", *flags)
    records = [one for *_, one in read_records()]
    assert (len(records), count_sides("question")) == (90, 30)
    assert all(one["context"].split()[1] == one["question"].split()[0] for one in records)
    assert set(read_spec()["recipe"]["data"]) == {"files", "testFiles", "columns"}


def test_lists_that_share_a_person_stay_on_one_side_together(init):
    data = articles(lambda p, n: {"who": f"pair{p // 2}" if n == 2 else f"{p}-{n}"})
    init(write("a.json", data), *QUESTIONS, "--person=who")
    assert (len(read_records()), count_sides("question"), count_sides("who")) == (90, 30, 75)


@pytest.mark.parametrize("form", [dict, lambda lists: list(lists.values())])
def test_a_list_that_is_a_participant_is_split(init, form):
    flags = ("--each=*", "--prompt=instruction", "--completion=response", "--split-by=key")
    printed = init(write("a.json", form(clients(5, 40, 1))), *flags)
    assert sorted(Counter(found[:2] for found in read_records()).values()) == [1, 4, 5, 35]
    assert "1 of 46 records" in printed


def test_a_column_of_two_levels_is_never_taken_from_the_wrong_one(init):
    data = articles()
    del data["data"][0]["paragraphs"][0]["qas"][0]["id"]
    flags = ("--prompt=question", "--completion=id", "--person=outer_id")
    printed = init(write("a.json", data), QUESTIONS[0], *flags)
    assert [one["id"][0] + one["outer_id"][0] for *_, one in read_records()] == ["qp"] * 89
    assert "data.0.paragraphs.0.qas, item 0" in printed


def test_nested_values_keep_their_spelling(init):
    line = '{"Visits": [{"prompt": "q N", "completion": {"Code":250.00}}]}\n'
    init(write("a.jsonl", "".join(line.replace("N", str(n)) for n in range(9))), "--each=visits")
    assert [one["completion"] for *_, one in read_records()] == ['{"Code":250.00}'] * 9


def test_whatever_is_not_unnested_is_counted(init):
    data = articles() | {"others": [{"question": "x" * 100}] * 300}
    data["data"] += [{"title": "bare"}, None, {"paragraphs": [{"qas": []}, {"qas": ["text"]}]}]
    printed = init(write("a.json", data), *QUESTIONS)
    assert "Left out 3 of the entries" in printed
    assert '"others" and its 300 items' in printed
    assert "1 of 91 records" in printed


@pytest.mark.promise
def test_unnested_records_never_count_as_one_person_each(init):
    flags = (*QUESTIONS, "--one-record-per-person", "--epsilon=3")
    assert "--person" in init(write("a.json", articles()), *flags, code=1)
    assert not Path("data").exists()


@pytest.mark.parametrize(
    ("name", "content", "flags", "cause"),
    [
        ("a.json", articles(), ["--each=data.qas"], "data.paragraphs.qas"),
        ("a.json", '{"a": [{}],\n"b": [', ["--each=a"], "line 2"),
        ("a.json", articles(), ["--header=a,b"], "--header"),
        ("a.txt", phrases(), ["--each=a"], "--each"),
        ("a.txt", phrases(), ["--header=text,label,id"], "--separator"),
        ("a.txt", phrases(), ["--header=text,label,Text", "--separator=@"], "two columns"),
    ],
    ids=range(6),
)
def test_flags_that_do_not_fit_the_file_are_refused(init, name, content, flags, cause):
    assert cause in init(write(name, content), *flags, code=1)


def lines(make, count=30):
    return "".join(json.dumps(make(n)) + "\n" for n in range(count))


def squad():
    text = json.dumps(articles())
    return re.sub(r'"answer": ("[^"]*")', r'"answers": [{"text": \1}]', text)


SUGGESTIONS = {
    "large.json": (
        lines(lambda n: {"Content": f"shirt {n}", "summary": f"nice {n}"}, 1001),
        "--prompt Content --completion summary",
    ),
    "pairs.jsonl": (
        lines(lambda n: {"id": n, "text1": f"a {n}", "text2": "b", "label": n % 2}),
        "--text text1 --label label --context text2",
    ),
    "it's $odd.csv": (
        "-note,$the queue\n" + phrases("{text},{label}"),
        "--text=-note --label '$the queue'",
    ),
    "exam.csv": (
        "Question,A,B,Answer\n" + phrases("{text},yes,no,{label}"),
        r"--completion Answer --template 'prompt={Question}\nA. {A}\nB. {B}'",
    ),
    "phrases.txt": (phrases(), "--header text,label --separator @"),
    "news.tsv": (phrases("{label}\t{text}"), "--header label,text"),
    "squad.json": (
        squad(),
        "--each data.paragraphs.qas --prompt question --context context "
        "--template 'completion={answers.0.text}'",
    ),
    "clients.json": (
        clients(5, 20),
        "--each '*' --split-by key --prompt instruction --completion response",
    ),
    "many.json": (clients(*[2] * 51), "--each '*' --prompt instruction --completion response"),
}


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.thorough] * (name == "large.json"))
        for name in SUGGESTIONS
    ],
)
def test_the_suggested_command_works(init, name):
    content, flags = SUGGESTIONS[name]
    command = init(write(name, content), "--out=a b", code=1).splitlines()[-1]
    assert command == f"  fedtrain init {shlex.quote(name)} '--out=a b' {flags}"
    assert [path.name for path in Path().iterdir()] == [name]
    assert "Left out" not in init(*shlex.split(command)[2:])


@pytest.mark.thorough
def test_without_a_command_that_works_the_columns_are_still_listed(init):
    text = lines(lambda n: {"Question": "always the same", "the_answer": n}, 1001)
    printed = init(write("a.json", text), code=1)
    assert "found 'Question', 'the_answer'" in printed
    assert "fedtrain init" not in printed


AMBIGUOUS = {
    "pairs.csv": ("column4", phrases("7,{text},Is it so?,{label}")),
    "wards.csv": ("urgency", "note,specialty,urgency\n" + phrases("{text},heart,{label}")),
    "terms.jsonl": ("code", lines(lambda n: {"terms": f"long {n}", "gist": n, "code": n % 2})),
    "dolly.csv": ("category", "question,response,category\n" + phrases("{text},so,{label}")),
}


@pytest.mark.parametrize("name", AMBIGUOUS)
def test_columns_that_could_each_be_the_answer_are_shown_instead_of_a_guess(init, name):
    column, content = AMBIGUOUS[name]
    printed = init(write(name, content), code=1)
    assert "fedtrain init" not in printed
    assert re.search(rf"(?m)^  {column} +2 in 30  (up|0)$", printed)
    assert ("--header column1,column2,column3,column4" in printed) == (name == "pairs.csv")


def test_the_direction_of_two_texts_is_not_guessed_and_their_table_is_short_and_printable(init):
    text = lines(lambda n: {"en": f"\x1b[2J\n{n}" + "long " * 99, "de": f"kurz {n}"})
    printed = init(write("a.jsonl", text), code=1)
    assert "fedtrain init" not in printed
    assert "\x1b" not in printed
    assert 0 < printed.count("long") < 10


def test_each_written_file_names_a_field_that_few_records_have(init):
    text = lines(lambda n: {"q": f"{n}?", "options": ["a", "b"][: 1 + (n == 9)], "a": f"so {n}"})
    flags = ("--template=prompt={q} {options.1}", "--completion=a", "--participants=1")
    init(write("a.jsonl", text), *flags)
    assert len(read_records()) == 30
    for path in Path("data").glob("*/*.jsonl"):
        assert "Left out" not in init(str(path), f"--test={path}", *flags, f"--out={path.stem}")


def test_named_columns_are_looked_for_in_nested_lists(init):
    printed = init(write("a.json", articles()), *QUESTIONS[1:], "--context=context", code=1)
    assert printed.endswith("--context=context --each data.paragraphs.qas\n")
    printed = init("a.json", "--prompt=typo", "--context=context", code=1)
    assert "found 'title', 'paragraphs'\n" in printed


def test_a_tagged_record_is_shown_without_the_tokenizer(init):
    text = phrases("{text}\tO\n\n", 6) + phrases("在\tO\n北\tB-LOC\n京\tI-LOC\n{text}\tO\n")
    assert "在[[北京|LOC]]" in init(write("a.conll", text)).replace(" ", "")


def test_a_prompt_is_shown_without_the_tokenizer(init, offline):
    printed = init(write("a.json", articles()), *QUESTIONS, "--context=context")
    assert re.search(r"(\d+) why 0\?\s+passage \1\s+\[\[so \1-0]]", printed)


def test_a_labeled_record_is_shown_with_its_context(init):
    flags = ("--header=text,label,more", "--text=text", "--context=more")
    printed = init(write("a.tsv", phrases("{text}\t{label}\tin May")), *flags)
    assert re.search(r"Sales rose by \d+\s+in May\s+\[\[(up|down)]]", printed)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.csv", "text,label\n" + phrases("北京 {text},{label}")),
        ("a.conll", phrases("北京\tB-LOC\n{text}\tO\n")),
    ],
    ids=range(2),
)
def test_a_tokenizer_on_this_machine_shows_what_an_encoder_cannot_read(init, name, text):
    a_tokenizer().save_pretrained("model")
    write("model/config.json", {"model_type": "bert"})
    printed = init(write(name, text), "--model=model")
    assert a_tokenizer().unk_token in printed
    assert "the tokenizer does not know" in printed
