"""`fedtrain init` notices ordinary mistakes in its flags, and names the remedy."""

import json
import shlex
from pathlib import Path

import pytest

from tests.support.init_command import _in_empty_folder, init, read_records

__all__ = ["_in_empty_folder", "init"]  # fixtures


def write_table(header="", name="a.tsv"):
    rows = (f"Sales rose by {n} percent\t{['up', 'down'][n % 2]}\n" for n in range(30))
    Path(name).write_text(header + "".join(rows))
    return name


def test_a_tab_whose_backslash_the_shell_has_removed_is_refused(init):
    assert r"'\t'" in init(write_table(), "--header=text,label", "--separator=t", code=1)


@pytest.mark.parametrize("separator", ["tab", ";"])
def test_a_separator_that_the_file_lacks_is_named_as_the_cause(init, separator):
    printed = init(write_table(), "--header=text,label", f"--separator={separator}", code=1)
    assert f"--separator {separator!r}" in printed


@pytest.mark.parametrize(
    ("header", "is_record"), [("Sentence\tCategory\n", True), ("Text\tLabel\n", False), ("", False)]
)
def test_a_header_that_is_read_as_a_record_gets_a_warning(init, header, is_record):
    printed = init(write_table(header), "--header=text,label")
    assert len(read_records()) == 30 + is_record
    assert ("remove --header" in printed) == is_record


@pytest.mark.parametrize(
    "flags",
    [
        ("--template=text={q} {a}", "--label=A"),
        ("--template=prompt={q} {a}", "--completion=a"),
        ("--template=prompt={q} {a}", "--template=completion=It is {a}."),
    ],
)
def test_a_template_must_not_give_the_answer_away(init, flags):
    assert "remove {a}" in init(write_table("q\ta\n"), *flags, code=1)


@pytest.mark.parametrize(("role", "answer"), [("text", "label"), ("prompt", "completion")])
def test_a_template_must_not_give_away_an_answer_that_needs_no_flag(init, role, answer):
    printed = init(write_table(f"q\t{answer}\n"), f"--template={role}={{q}} {{{answer}}}", code=1)
    assert f"remove {{{answer}}}" in printed


def test_plain_text_has_no_answer_to_give_away(init):
    init(write_table("q\tlabel\n"), "--template=text={q}: {label}", "--plain-text")
    assert len(read_records()) == 30


def test_a_column_is_not_part_of_another_because_its_name_has_a_dot(init):
    init(write_table("q\tq.1\n"), "--template=prompt={q}?", "--completion=q.1")
    assert len(read_records()) == 30


def test_a_completion_may_repeat_a_part_of_the_prompt(init):
    init(write_table("q\ta\n"), "--template=prompt={q}?", "--template=completion={q}: {a}")
    assert len(read_records()) == 30


def test_a_template_for_a_prompt_does_not_go_with_a_label(init):
    assert "text=" in init(write_table("q\ta\n"), "--template=prompt={q}", "--label=a", code=1)


def test_a_path_that_ends_too_early_is_completed(init):
    data = [
        {"title": f"t{n}", "qas": [{"prompt": f"{n} {m}?", "completion": "so"} for m in range(2)]}
        for n in range(20)
    ]
    Path("a.json").write_text(json.dumps({"data": data}))
    command = init("a.json", "--each=data", code=1).splitlines()[-1]
    init(*shlex.split(command)[2:])
    assert len(read_records()) == 40


def test_a_file_named_after_its_split_is_to_be_renamed(init):
    assert "rename" in init(write_table(name="a.train"), code=1)


def test_too_many_labels_can_be_learned_as_text(init):
    assert "--completion" in init(write_table("label\ttext\n"), code=1)
