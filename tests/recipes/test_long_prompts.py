"""With shortenPrompts, a long record loses the middle of its prompt and keeps its answer."""

import json
import shutil

import pytest

from fedtrain.errors import DataError
from fedtrain.recipes import data
from fedtrain.recipes.sft.questions import read_question
from fedtrain.recipes.sft.shortening import GAP
from tests.support.recipes.encoder_decoder import save_base
from tests.support.recipes.parts import an_sft_encoder
from tests.support.recipes.records import decode, get_tokenizer
from tests.support.recipes.sft import Site

LIMIT = 64
LONG = {"prompt": "Begin" + "x" * 200 + "end?", "completion": "yes"}
SHORT = {"prompt": "q", "completion": "no"}


@pytest.fixture
def read(tmp_path):
    def run(*records, shorten=True, system="Be brief.", split=0, new=None, **more):
        (tmp_path / "a.jsonl").write_text("\n".join(map(json.dumps, records)))
        options = data.DataOptions(files=("a.jsonl",), **{"max_length": LIMIT} | more)
        encoder = an_sft_encoder(
            get_tokenizer(),
            options,
            system_prompt=system,
            shorten_prompts=shorten,
            max_new_tokens=new,
        )
        return data.prepare(tmp_path, options, encoder, tmp_path / ".cache")[split]

    return run


def test_the_prompt_loses_no_more_than_it_must(read, capfd):
    records = read(LONG, SHORT)
    expected = f"Be brief.\nBegin{'x' * 17}{GAP}{'x' * 18}end?\nyes<eos>"
    assert decode(records) == [(expected, "yes<eos>"), ("Be brief.\nq\nno<eos>", "no<eos>")]
    assert len(records[0]["input_ids"]) == LIMIT
    assert "line 1: the record lost the middle of its prompt" in capfd.readouterr().err


def test_the_cache_does_not_outlive_the_setting(read):
    assert len(read(LONG)) == 1
    with pytest.raises(DataError, match="shortenPrompts"):
        read(LONG, shorten=False)


def test_a_budget_shortens_a_prompt_instead_of_dropping_its_record(read):
    private = read(LONG, SHORT, shorten=False, private=True, one_record_per_patient=True)
    assert decode(private) == decode(read(LONG, SHORT))


def test_a_long_answer_leaves_the_prompt_a_quarter(read):
    ((text, learned),) = decode(read(LONG | {"completion": "y" * 100}))
    assert text == f"Be brief.\nBeginxxx{GAP}xxxxend?\n{learned}"
    assert learned == "y" * 32


@pytest.mark.parametrize(("length", "new", "kept"), [(200, 8, 56), (40, 8, 51), (200, 99, 32)])
def test_the_expected_answer_does_not_decide_what_the_model_is_asked(read, length, new, kept):
    answers = ["y", "y" * 20, "y" * 100]
    records = [{"prompt": "x" * length, "completion": answer} for answer in answers]
    questions = [read_question(record) for record in read(*records, new=new)]
    assert [(len(q.prompt), q.expected) for q in questions] == [(kept, a) for a in answers]
    assert decode(read(*records, new=new)) == decode(read(*records))


def test_the_log_counts_cut_answers_and_tests_that_cannot_be_generated(read, tmp_path, capfd):
    records = [SHORT | {"completion": "y" * length} for length in (8, 9, 100)]
    (tmp_path / "b.jsonl").write_text("\n".join(map(json.dumps, records)))
    for new, ending in [(8, "(and 1 more like it)"), (9, "scores")]:
        read(*records, new=new, test_files=("b.jsonl",))
        log = capfd.readouterr().err
        (line,) = (line for line in log.splitlines() if "maxNewTokens" in line)
        assert "b.jsonl" in line
        assert line.endswith(ending)
        assert "line 3: the record lost the end of its answer\n" in log


def test_no_character_is_split(read):
    ((text, _),) = decode(read(LONG | {"prompt": "病" * 99}, system=None))
    assert set(text) == set(f"病{GAP}\nyes<eos>")


def test_a_conversation_keeps_its_answers_and_short_questions(read):
    turns = zip(["user", "assistant"] * 2, [LONG["prompt"], "yes", "Why?", "so"], strict=True)
    ((text, learned),) = decode(read({"messages": [{"role": r, "content": c} for r, c in turns]}))
    assert learned == "yes<eos>so<eos>"
    assert text.endswith("end?\nyes<eos>Why?\nso<eos>")


def test_a_system_prompt_is_never_shortened(read):
    with pytest.raises(DataError, match="maxLength"):
        read(LONG, system="s" * LIMIT)


@pytest.mark.promise
def test_with_a_budget_no_record_decides_what_another_loses(read):
    private = {"private": True, "one_record_per_patient": True}
    alone = read(LONG, **private)[0]
    assert read(LONG | {"completion": "y" * 99}, SHORT, LONG, **private)[2] == alone


def test_the_same_records_are_held_out(read):
    records = [LONG | {"completion": str(number)} for number in range(20)]
    short, whole = (decode(read(*records, hold_out=0.5, split=1, max_length=n)) for n in (64, 999))
    assert [answer for _, answer in short] == [answer for _, answer in whole]


@pytest.mark.thorough
@pytest.mark.parametrize("has_encoder", [False, True])
def test_the_recipe_trains_on_a_shortened_record(tmp_path, monkeypatch, capfd, has_encoder):
    site = Site(tmp_path, monkeypatch)
    if has_encoder:
        shutil.rmtree(site.base)
        save_base("t5", site.base)
    (site.data / "train.jsonl").write_text(json.dumps({"prompt": "w5 " * 99, "completion": "w6"}))
    site.begin("--shorten-prompts", "--max-new-tokens=2")
    site.run(site.task(maxLength=16))
    log = capfd.readouterr().err
    assert "skipped 0, cut 0 at maxLength 16" in log
    assert "lost the middle" in log
