"""Every format of TokenClassification gives the same records, or a message that names the cause."""

import csv
import functools
import gzip
import io
import json
import re
import unicodedata

import pytest

from fedoperator.sites.records.trial.findings import describe_records
from fedtrain.contract.record_counts import find_facts
from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions, prepare_splits
from fedtrain.recipes.token_classification.windows import WordClass
from tests.support.recipes.parts import a_tag_encoder
from tests.support.recipes.records import get_tokenizer

CLASSES = [WordClass(None), *(WordClass(kind, begins) for kind in (0, 1) for begins in (1, 0))]
EXPECTED = ["[Ménière disease] , [flu] {aspirin} {heparin}", '# 1 said " no']
TOKENS = [["Ménière", "disease", ",", "flu", "aspirin", "heparin"], ["#", "1", "said", '"', "no"]]
TAGS = [["B-disease", "I-disease", "O", "B-disease", "B-drug", "B-drug"], ["O"] * 5]
TEXTS = [" ".join(tokens) for tokens in TOKENS]
SPANS = [[(0, 15, "disease"), (18, 21, "disease"), (22, 29, "drug"), (30, 37, "drug")], []]
PRIVATE = {"private": True, "one_record_per_patient": True}


@pytest.fixture
def load(tmp_path):
    def load(name, content, label_map=None, labels=("disease", "drug"), **options):
        if content is not None:
            (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        # With a budget, each call first rehearses a text that grows with `max_length`.
        options = DataOptions(**{"files": (name,), "max_length": 128} | options)
        encoder = a_tag_encoder(get_tokenizer(), options, labels, label_map, CLASSES)
        load.log = []
        splits = prepare_splits(tmp_path, options, encoder, tmp_path / ".c", log=load.log.append)
        load.people = splits[0].records.list_patients().tolist()
        load.held = splits[1] and [mark(record) for record in splits[1].records]
        return [mark(record) for record in splits[0].records]

    return load


def mark(record):
    """The text that the model reads, with what it learns as a [disease] and as a {drug}."""
    runs = []
    for token, label in zip(record["input_ids"], record["labels"], strict=True):
        kind, begins = CLASSES[label]
        if not runs or begins or kind != runs[-1][0]:
            runs.append((kind, []))
        runs[-1][1].append(token)
    forms = {None: "%s", 0: "[%s]", 1: "{%s}"}
    return "".join(forms[kind] % get_tokenizer().decode(ids) for kind, ids in runs)


def conll(line="{token}\t{tag}\n", tags=TAGS, before="", after="\n"):
    return "".join(
        before.format(s=s)
        + "".join(
            line.format(token=token, tag=tag, n=n, s=s)
            for n, (token, tag) in enumerate(zip(*pair, strict=True), 1)
        )
        + after
        for s, pair in enumerate(zip(TOKENS, tags, strict=True))
    )


def lines(records):
    return "".join(json.dumps(record) + "\n" for record in records)


def table(header, rows, **dialect):
    csv.writer(text := io.StringIO(), **dialect).writerows([header, *rows])
    return text.getvalue()


def retag(first):
    return conll(tags=[first.split(), TAGS[1]])


def quote_spans(text, spans):
    return [{"start": a, "end": b, "text": text[a:b], "labels": [c]} for a, b, c in spans]


def a_task(text, spans, **data):
    result = [{"type": "labels", "value": value} for value in quote_spans(text, spans)]
    result += [{"type": "relation", "from_id": "a"}, {"type": "choices", "value": {"choices": []}}]
    annotations = [
        {"result": [], "was_cancelled": True},
        {"result": result, "was_cancelled": False},
    ]
    return {"id": 1, "annotations": annotations, "data": {"text": text, **data}}


PAIRS, LISTS = list(zip(TEXTS, SPANS, strict=True)), list(zip(TOKENS, TAGS, strict=True))
ROWS = [(s, *pair) for s, lists in enumerate(LISTS) for pair in zip(*lists, strict=True)]
FILES = {
    "tabs.tsv": conll(),
    "spaces.txt": conll("{token}  {tag} \n").rstrip(),
    "2003.conll": "-DOCSTART- -X- -X- O\n\n" + conll("{token} NN B-NP {tag}\n"),
    "comments.iob": conll(before="# sent_id = {s}\n# text = vitamin O\n#checked twice\n"),
    "numbered.bio": conll("{n}\t{token}\t{tag}\n"),
    "header.tsv": "Export of May\n\nNER\tPOS\tWord\n" + conll("{tag}\tNN\t{token}\n"),
    "joined.tsv": conll(before="\ufefftoken\ttag\n"),
    "empty-cells.tsv": conll("{token}\t{tag}\t\n", after="\t\t\n\n"),
    "excel.txt": conll().replace('"', '""""').replace("\n", "\r\n").encode("utf-16"),
    "windows.conll": conll().replace("\n", "\r\n").encode("utf-8-sig"),
    "decomposed.conll": unicodedata.normalize("NFD", conll()),
    "token-rows.csv": table(["Sentence #", "Word", "Tag"], ROWS, delimiter=";"),
    "iob1.conll": retag("I-disease I-disease O I-disease I-drug B-drug"),
    "iobes.conll": retag("B-disease E-disease O S-disease S-drug S-drug"),
    "bilou.conll": retag("b-DISEASE l-Disease o U_disease U-drug U-drug"),
    "io.conll": retag("disease disease O disease drug B-drug"),
    "lists.jsonl": lines({"tokens": a, "ner_tags": b} for a, b in LISTS),
    "json-cells.csv": table(["tokens", "tags"], [map(json.dumps, pair) for pair in LISTS]),
    "python-cells.tsv": table(["tokens", "tags"], LISTS, delimiter="\t"),
    "numpy-cells.csv": table(
        ["tokens", "tags"], [[str(x).replace("', ", "'\n ") for x in pair] for pair in LISTS]
    ),
    "word-cells.tsv": table(["tokens", "tags"], [map(" ".join, p) for p in LISTS], delimiter="\t"),
    "doccano.jsonl": lines({"text": text, "label": spans} for text, spans in PAIRS),
    "relations.jsonl": lines(
        {
            "text": text,
            "entities": [{"start_offset": a, "end_offset": b, "label": c} for a, b, c in s],
        }
        for text, s in PAIRS
    ),
    "studio.json": json.dumps([a_task(*pair) for pair in PAIRS], indent=1),
    "studio-min.json": json.dumps(
        [
            {"text": TEXTS[0], "annotation_id": 1, "label": quote_spans(*PAIRS[0])},
            {"text": TEXTS[1], "annotation_id": 2},
        ]
    ),
    "studio.tsv": table(
        ["text", "label"],
        [(TEXTS[0], json.dumps(quote_spans(*PAIRS[0]))), (TEXTS[1], "")],
        delimiter="\t",
    ),
    "tuples.csv": table(["text", "spans"], PAIRS),
}


@pytest.mark.thorough
@pytest.mark.parametrize("options", [{}, PRIVATE], ids=["plain", "budget"])
@pytest.mark.parametrize("name", FILES)
def test_every_format_gives_the_same_records(load, name, options):
    assert load(name, FILES[name], **options) == EXPECTED


@pytest.mark.parametrize("name", ["a.conll.gz", "a.txt.gz", "a.tsv.gz"])
def test_a_conll_file_may_be_compressed(load, tmp_path, name):
    (tmp_path / name).write_bytes(gzip.compress(b"a\tB-disease\nb\tI-disease\nc\tO\n"))
    assert load(name, None) == ["[a b] c"]


def test_parquet_has_lists_of_tokens_or_of_spans(load, tmp_path):
    import pyarrow.parquet

    spans = [[{"start": a, "end": b, "label": c} for a, b, c in some] for some in SPANS]
    for columns in ({"tokens": TOKENS, "tags": TAGS}, {"text": TEXTS, "spans": spans}):
        pyarrow.parquet.write_table(pyarrow.table(columns), tmp_path / "a.parquet")
        assert load("a.parquet", None) == EXPECTED


def test_the_label_map_translates_numbers_and_kinds_and_ignores_others(load):
    numbers = lines([{"tokens": ["a", "b", "c", "d"], "tags": [1, 2, 1, 0]}])
    mapping = {"0": "O", "1": "B-drug", "2": "I-drug"}
    assert load("a.jsonl", numbers, mapping) == ["{a b} {c} d"]
    mapping = {"dx": "disease", "PER": "O"}
    assert load("a.conll", "a B-DX\nb B-DX\nc B-PER\n", mapping) == ["[a] [b] c"]
    nested = lines([{"text": "Lou Gehrig disease", "label": [[0, 10, "PER"], [0, 18, "dx"]]}])
    assert load("a.jsonl", nested, mapping) == ["[Lou Gehrig disease]"]


def test_the_text_of_a_label_studio_task_may_have_another_name(load):
    task = a_task("flu", [(0, 3, "disease")])
    task["data"] = {"note": "flu"}
    for name in ("note", "data.note"):
        assert load("a.json", json.dumps([task]), columns={"text": name}) == ["[flu]"]


def test_tags_need_no_kind_if_there_is_only_one(load):
    assert load("a.conll", "a B\nb I\nc O\n", labels=["disease"]) == ["[a b] c"]


def spans_file(text, *spans):
    return lines([{"text": text, "spans": spans}])


NOTE = "😀😀 Ménière\r\n\r\n\r\nhas pneumonia today"
WRITTEN = {"NFC": NOTE, "NFD": unicodedata.normalize("NFD", NOTE), "LF": NOTE.replace("\r", "")}


@pytest.mark.parametrize("is_quoted", [False, True])
@pytest.mark.parametrize("encoding", ["utf-32-le", "utf-16-le"])
@pytest.mark.parametrize(
    ("saved", "counted"), [("NFC", "NFC"), ("NFD", "NFD"), ("NFC", "LF"), ("NFD", "LF")]
)
def test_offsets_survive_emoji_line_ends_and_accents(load, saved, counted, encoding, is_quoted):
    before = WRITTEN[counted].partition("pneumonia")[0]
    start = len(before.encode(encoding)) // len("a".encode(encoding))
    span = {"start": start, "end": start + 9, "label": "disease"}
    content = spans_file(WRITTEN[saved], span | {"text": "pneumonia" if is_quoted else None})
    assert load("a.jsonl", content) == ["😀😀 Ménière\n\n\nhas [pneumonia] today"]


def test_offsets_survive_crlf_in_a_cell_and_lose_the_space_around_a_span(load):
    content = table(["text", "spans"], [("He\r\nhas pneumonia now", '[[7, 18, "disease"]]')])
    assert load("a.csv", content) == ["He\nhas [pneumonia] now"]


def test_a_span_may_end_inside_a_word_if_it_has_its_text_or_the_script_has_no_spaces(load):
    span = {"start": 0, "end": 5, "label": "disease", "text": "Krebs"}
    assert load("a.jsonl", spans_file("Krebsrisiko", span)) == ["[Krebs]risiko"]
    assert load("a.jsonl", spans_file("患有肺炎了", [2, 4, "disease"])) == ["患有[肺炎]了"]


DISAGREEING = a_task("secret flu", [(7, 10, "disease")])
DISAGREEING["annotations"].append({"result": []})
MISTAKES = {
    "overlap": ("a.jsonl", spans_file("secret flu", [0, 10, "disease"], [7, 10, "drug"])),
    "inside a word": ("a.jsonl", spans_file("secret flu", [7, 9, "disease"])),
    "outside the text": ("a.jsonl", spans_file("secret flu", [7, 11, "disease"])),
    "own text": (
        "a.jsonl",
        spans_file("flu", {"start": 0, "end": 3, "label": "drug", "text": "secret"}),
    ),
    "one character or two": ("a.jsonl", spans_file("😀😀 a b c secret", [5, 6, "drug"])),
    "whole numbers": ("a.jsonl", spans_file("secret flu", [0.5, 6, "drug"])),
    "not a list of spans": ("a.jsonl", lines([{"text": "secret", "label": "disease"}])),
    "recipe.labels": ("a.conll", "flu B-secret\n"),
    "numbers instead of names": ("a.jsonl", lines([{"tokens": ["secret"], "tags": [1]}])),
    "differ in length": ("a.jsonl", lines([{"tokens": ["a", "secret"], "tags": ["O"]}])),
    "has a null": ("a.jsonl", lines([{"tokens": [None, "secret"], "tags": ["O", "O"]}])),
    "not annotated": ("a.json", json.dumps([{"data": {"text": "secret"}, "annotations": []}])),
    "disagree": ("a.json", json.dumps([DISAGREEING])),
    "different numbers of columns": ("a.conll", "secret O\nflu\n"),
    "a token and a tag": ("a.conll", "secret,O\nflu,O\n"),
    "two columns have tags": ("a.conll", "secret O O\nflu B-disease O\n"),
    "may be an id": ("a.conll", "p17 secret O\np17 flu B-disease\n"),
    "one token in each row": ("a.csv", "tokens,tags\nsecret,O\nflu,B-disease\n"),
}


@pytest.mark.thorough
@pytest.mark.promise
@pytest.mark.parametrize("cause", MISTAKES)
def test_a_mistake_is_named_without_quoting_the_file_and_never_fails_a_private_task(load, cause):
    with pytest.raises(DataError, match=cause) as raised:
        load(*MISTAKES[cause])
    assert raised.value.reason == "UnusableRecords"
    assert re.search(r"a\.\w+, line \d", str(raised.value))
    assert "secret" not in str(raised.value)
    assert load(*MISTAKES[cause], **PRIVATE) == []


BY_ID = {"columns": {"patient": "mrn"}}
PEOPLE = {
    "column.tsv": "MRN\ttoken\ttag\n7\ta\tO\n7\tb\tO\n8\tc\tO\n\n7\td\tO\n",
    "comments.conll": "# mrn = 7\na O\nb O\n\n# mrn: 8\nc O\n# MRN = 7\nd O\n",
    "studio.json": json.dumps([a_task(t, [], mrn=n) for t, n in [("a b", 7), ("c", 8), ("d", 7)]]),
}


@pytest.mark.thorough
@pytest.mark.parametrize("name", PEOPLE)
def test_a_persons_sentences_stay_together(load, name):
    assert load(name, PEOPLE[name], private=True, **BY_ID) == ["a b", "c", "d"]
    assert load.people == [0, 1, 0]
    seen = set()
    for share in (0.001, 0.1, 0.5, 0.999):
        load(name, PEOPLE[name], hold_out=share, private=True, **BY_ID)
        assert ("a b" in load.held) == ("d" in load.held)
        seen.add("d" in load.held)
    assert seen == {False, True}


def test_outside_a_document_a_comment_names_the_person_of_one_sentence_only(load):
    content = "# patient = 7\na O\n\nb O\n"
    assert load("a.conll", content, private=True, columns={"patient": "patient"}) == ["a"]
    with pytest.raises(DataError, match="line 4: column patient is empty"):
        load("a.conll", content, hold_out=0.01)


LETTERS = {
    "below": "-DOCSTART- O\n\n# patient = {}\na O\n\nb O\n\n",
    "apart": "-DOCSTART- O\n# patient = {}\n\na O\n\nb O\n\n",
    "above": "# patient = {}\n-DOCSTART- O\n\na O\n\nb O\n\n",
    "after a title": "-DOCSTART- O\n\na O\n\n# patient = {}\nb O\n\n",
    "newdoc": "# newdoc id = x\n# patient = {}\na O\n\nb O\n\n",
    "above a header": "-DOCSTART-\n# patient = {}\ntoken tag\na O\n\nb O\n\n",
}
UNNAMED = "-DOCSTART- O\n\n{0} O\n\n{0} O\nb O\n\n"


@pytest.mark.thorough
@pytest.mark.parametrize("columns", [{}, {"patient": "patient"}])
@pytest.mark.parametrize("style", LETTERS)
def test_a_comment_names_the_person_of_a_whole_document(load, style, columns):
    content = "".join(map(LETTERS[style].format, (7, 8, 7)))
    assert load("a.conll", content, columns=columns, **PRIVATE) == ["a", "b"] * 3
    assert load.people == [0, 0, 1, 1, 0, 0]


def test_a_comment_ends_with_its_document_or_at_the_next_one(load):
    content = LETTERS["below"].format(7) + "# patient = 8\nc O\n\nd O\n" + UNNAMED.format("e")
    assert load("a.conll", content, private=True, columns={"patient": "patient"}) == list("abcd")
    load("a.conll", content, **PRIVATE)
    assert load.people == [0, 0, 1, 1, 2, 2]


def test_a_document_without_an_id_is_one_person_also_in_a_copy_and_when_held_out(load):
    load("a.conll", content := "".join(map(UNNAMED.format, "xyx")), **PRIVATE)
    load("copy.iob", content, files=("*",), **PRIVATE)
    assert load.people == [0, 0, 1, 1, 2, 2] * 2
    load("a.conll", "".join(map(UNNAMED.format, range(20))), hold_out=0.5, **PRIVATE)
    assert 0 < len(load.held) < 40
    assert load.held[1::2] == [f"{first} b" for first in load.held[::2]]


def test_the_log_warns_if_sentences_count_as_people_or_a_whole_file_as_one(load):
    load("a.conll", "# patient = 7\na O\n\nb O\n\nc O\n\n" + UNNAMED.format("d"), **PRIVATE)
    assert load.people == [0, 1, 2, 3, 3]
    assert "2 sentences" in list_warnings(load.log)[0]
    load("a.conll", UNNAMED.format("a"), **PRIVATE)
    assert any("a single document" in line for line in load.log)


def letters(key, ids=(7, 8, 7), style="below"):
    return "".join(map(LETTERS[style].replace("patient", key).format, ids))


def list_warnings(log):
    log = [line for line in log if "has an entity" not in line]  # These files have only O.
    found = describe_records(list(map(find_facts, log)), None, private=True, shares_noise=True)
    return [line for line in found if line.startswith("Warning")]


UNUSED_IDS = [
    *(("a.conll", "patient_id", letters("patient_id", style=style)) for style in LETTERS),
    ("a.conll", "MRN", "# MRN: 7\na O\n"),
    ("a.tsv", "SubjectID", "SubjectID\ttoken\ttag\n7\ta\tO\n"),
    ("a.jsonl", "mrn", lines([{"tokens": ["a"], "tags": ["O"], "mrn": 7}])),
]


@pytest.mark.thorough
@pytest.mark.promise
@pytest.mark.parametrize(("name", "key", "content"), UNUSED_IDS, ids=range(len(UNUSED_IDS)))
def test_only_the_owner_is_warned_of_an_unused_id(load, name, key, content):
    load(name, content, for_owner=True, **PRIVATE)
    assert any(f'--person "{key}"' in line for line in load.log)
    [warning] = list_warnings(load.log)
    assert "looks like a person's ID" in warning
    assert key not in warning, "findings are stored in the consent"
    load(name, content, **PRIVATE)
    assert not any(key in line or "person's ID" in line for line in load.log)


def test_a_trial_warns_of_an_id_that_hold_out_would_ignore(load):
    records = lines([{"tokens": [f"a{n}"], "tags": ["O"], "mrn": n // 2} for n in range(20)])
    load("a.jsonl", records, for_owner=True, hold_out=0.2)
    assert any('--person "mrn"' in line for line in load.log)


@pytest.mark.promise
def test_the_owner_is_warned_that_documents_count_as_people_whatever_their_comments(load):
    load("a.conll", letters("patient_age"), for_owner=True, **PRIVATE)
    assert 'columns used: tokens, tags; not used: "patient_age"' in load.log
    [warning] = list_warnings(load.log)
    assert "3 documents count as different people" in warning


def test_the_key_of_a_comment_can_be_the_person_column_even_if_some_ids_are_missing(load):
    content = letters("patient_id", (7, "", 8, "NA", 7)) + UNNAMED.format("x")
    load("a.conll", content, private=True, for_owner=True, columns={"patient": "patient_id"})
    assert load.people == [0, 0, 1, 1, 0, 0]
    assert "skipped 6," in load.log[0]
    assert "columns used: tokens, tags, patient=patient_id" in load.log
    assert not list_warnings(load.log)


@pytest.mark.promise
@pytest.mark.parametrize("separator", [",", "\t"], ids=["csv", "tsv"])
@pytest.mark.parametrize("size", [200_000, 1_000_100])
def test_with_a_budget_a_huge_token_affects_only_its_own_person(load, separator, size):
    rows = [(1, "flu", "B-disease"), (2, "a" * size, "B-secret"), (3, "aspirin", "B-drug")]
    content = table(["patient", "token", "tag"], rows, delimiter=separator)
    previous = csv.field_size_limit(131_072)  # as in a process that has read no table yet
    try:
        assert load("a.csv", content, **PRIVATE) == ["[flu]", "{aspirin}"]
    finally:
        csv.field_size_limit(previous)


ODD = [
    b"flu\tB-secret",
    b"1 a b c O\n2 d e f O",
    b"text\tlabel",
    b"tag\ttoken",
    b'"\tO\n"a\tB-drug',
    b"# patient = 9",
    b"caf\xe9\tO\n\x81\x00\tO",
    b"a\tI-drug",
    b"a" * 1_000_100 + b"\tO",
]


@pytest.mark.promise
@pytest.mark.parametrize("odd", ODD, ids=range(len(ODD)))
def test_with_a_budget_no_sentence_changes_how_the_others_are_read(load, odd):
    read = functools.partial(load, "a.tsv", **PRIVATE)
    others = retag("I-disease I-disease O I-disease I-drug B-drug").encode()
    found = read(others + odd + b"\n\n" + others)
    assert found[:2] == found[-2:] == EXPECTED
    assert len(found) <= 5
    assert len(set(load.people)) == len(found)


@pytest.mark.promise
@pytest.mark.parametrize("odd", [*ODD, b"-DOCSTART-"], ids=range(len(ODD) + 1))
def test_with_a_budget_no_document_changes_how_the_others_are_read(load, odd):
    other = f"-DOCSTART-\tO\n\n{conll()}".encode()
    found = load("a.tsv", other + b"-DOCSTART-\tO\n\n" + odd + b"\n\n" + other, **PRIVATE)
    assert found[:2] == found[-2:] == EXPECTED
    assert load.people in ([0, 0, 1, 1], [0, 0, 1, 2, 2])
