"""`yaml_text` changes one field of a YAML text, and keeps all other text as a person wrote it."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.common import yaml_text
from fedoperator.common.yaml_text import dump_yaml

TEXT = """\
# Consent of the radiology department.
kind: FederatedConsent
spec:
  allow:  # signed on paper, too
    command: [torchrun, train.py]

    args:
    - --part
    - "0"
# The agent writes the rest.
status:
  state: Asked
"""


@pytest.mark.parametrize(
    ("field", "line"),
    [
        ("kind", 2),
        ("spec.allow.args[1]", 9),
        ("spec.allow.command[0]", 5),
        ("spec.allow.most.nodes", 4),
        ("spec.allow.args[7]", 7),
        ("metadata", 1),
    ],
)
def test_the_line_of_a_field_or_of_the_field_above_it_is_found(field: str, line: int) -> None:
    assert yaml_text.find_line(TEXT, field) == line


def test_comments_of_other_fields_stay() -> None:
    changed = yaml_text.replace_field(TEXT, "status", {"state": "Allowed"})
    assert changed == TEXT.replace("Asked", "Allowed")
    changed = yaml_text.replace_field(TEXT, "spec", {"refuse": "x"})
    assert changed.startswith("# Consent of the radiology department.\nkind: FederatedConsent\n")
    assert changed.endswith(
        "spec:\n  refuse: x\n# The agent writes the rest.\nstatus:\n  state: Asked\n"
    )


def test_a_new_field_is_added_at_the_end() -> None:
    assert yaml_text.replace_field("a: 1  # one", "b", [2]) == "a: 1  # one\nb:\n- 2\n"


@pytest.mark.parametrize(
    "text",
    [
        '{"a": 1,\n\t"b": {"c": 2}}',
        "a: 1\n...\n",
        "---\nb: {c: 1}  # old\na: 1",
        "a: 1\nb: |\n  text\n  # no comment\n\n",
        "b: 'x\n\n  y'\na: 1\n",
        "\ufeffa: 1\r\nb:\r\n  c: 1\r\n",
        "x: &one {c: 1}\nb: &two 1\na: [*one, *two]\n",
    ],
)
def test_any_form_of_a_document_can_be_changed(text: str) -> None:
    (before,) = yaml_text.load_documents(text)
    (after,) = yaml_text.load_documents(yaml_text.replace_field(text, "b", {"d": "x: y"}))
    assert after == before | {"b": {"d": "x: y"}}


VALUES = st.recursive(
    st.one_of(st.text(max_size=8), st.integers(), st.booleans()),
    lambda inner: st.one_of(
        st.lists(inner, max_size=3), st.dictionaries(st.text(max_size=4), inner, max_size=3)
    ),
    max_leaves=6,
)


@given(
    document=st.dictionaries(st.sampled_from("abc"), VALUES, min_size=1),
    field=st.sampled_from("abcd"),
    value=VALUES,
)
def test_any_value_is_read_again(document: dict, field: str, value: object) -> None:
    text = yaml_text.replace_field(dump_yaml(document), field, value)
    assert yaml_text.load_documents(text) == [document | {field: value}]


def test_text_that_looks_like_a_number_stays_text() -> None:
    texts = ["".join(one) for n in range(1, 5) for one in itertools.product("01+-._xXe", repeat=n)]
    assert yaml_text.load_documents(dump_yaml(texts)) == [texts]


def test_a_hexadecimal_number_is_read_in_either_case() -> None:
    assert yaml_text.load_documents("[0x1f, 0X1F, -0X1f]") == [[31, 31, -31]]


def test_nested_fields_and_further_documents_leave_other_lines_alone():
    text = "# top\r\na:\r\n  b: 1  # stays\r\n  c: |\r\n    x\r\n  # about d\r\n  d: [1]\r\n"
    text += "---\r\n---\r\ne: 2"
    wanted = [{"a": {"b": 1, "d": [1], "f": "1e3"}}, {"e": 3}, {"g": 4}]
    assert yaml_text.replace_documents(text, wanted).replace("\r", "") == (
        "# top\na:\n  b: 1  # stays\n  # about d\n  d: [1]\n  f: '1e3'\n---\n---\ne: 3\n---\ng: 4\n"
    )


def test_changing_a_document_does_not_change_the_next_reading_of_its_text():
    text = "spec: {allow: [Train]}"
    (first,) = yaml_text.read(text)
    first["spec"]["allow"].append("Evaluate")
    assert yaml_text.read(text) == [{"spec": {"allow": ["Train"]}}]
