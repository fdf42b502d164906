"""The owner is told what the model gets of the records, and a label is never lost in silence."""

import json
import tracemalloc

import pytest
import tokenizers
import transformers

from fedtrain.contract.splitting import CHINESE_TAGGER
from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions, Encoded, conflicts, prepare_splits
from fedtrain.recipes.data.content_report import MULTILINGUAL_MODEL
from fedtrain.recipes.data.record_types import LeftOut, Location
from fedtrain.recipes.text_classification.encoder import LabeledTextEncoder
from tests.support.recipes.classifier import ClassifierSite
from tests.support.recipes.parts import a_label_encoder, a_tag_encoder, an_sft_encoder

pytestmark = pytest.mark.thorough

LABELS = ["negative", "positive"]
USUAL = [{"text": f"visit {number}", "label": "negative"} for number in range(300)]
TAGGED = [{"text": f"visit {number}", "label": [[0, 5, "negative"]]} for number in range(300)]
PRIVATE = {"private": True, "one_record_per_patient": True, "for_owner": True}


def a_tokenizer():
    words = ["[UNK]", "[EOS]", "visit", *map(str, range(300))]
    backend = tokenizers.Tokenizer(
        tokenizers.models.WordLevel({word: at for at, word in enumerate(words)}, "[UNK]")
    )
    backend.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    return transformers.PreTrainedTokenizerFast(
        tokenizer_object=backend, unk_token="[UNK]", eos_token="[EOS]"
    )


def classify(options):
    return a_label_encoder(a_tokenizer(), options, LABELS, {}, multi_label=False)


def tag(options):
    return a_tag_encoder(a_tokenizer(), options, LABELS)


def generate(options):
    return an_sft_encoder(a_tokenizer(), options)


def read(folder, create, *files, told=None, **options):
    """The log of reading the files, of which each is a list of records."""
    for number, records in enumerate(files):
        (folder / f"{number}.jsonl").write_text("".join(json.dumps(r) + "\n" for r in records))
    options, log = DataOptions(files=("*.jsonl",), **options), []
    tell = (told if told is not None else []).append
    prepare_splits(folder, options, create(options), folder / ".c", log=log.append, tell_owner=tell)
    return "\n".join(log)


def test_labels_and_kinds_are_counted_also_from_the_cache(tmp_path):
    for _ in range(2):
        log = read(tmp_path, classify, USUAL)
        assert "records by label: negative (300), positive (0)" in log
        assert "warning" not in log
    twice = {"text": "visit visit", "label": [[0, 5, "positive"], [6, 11, "positive"]]}
    log = read(tmp_path, tag, [*TAGGED, twice])
    assert "entities by kind: negative (300), positive (2)" in log
    assert "warning" not in log


@pytest.mark.parametrize(
    ("create", "label"), [(classify, {"label": "negative"}), (tag, {"label": []}), (generate, {})]
)
@pytest.mark.parametrize(("unknown", "is_warning"), [(2, False), (20, True)])
def test_more_than_a_few_unknown_tokens_get_a_warning(tmp_path, create, label, unknown, is_warning):
    text = "胸闷 " * unknown + "visit " * (100 - unknown - (create is generate))  # SFT adds EOS
    log = read(tmp_path, create, [{"text": text} | label])
    (line,) = (line for line in log.splitlines() if "tokenizer" in line)
    assert f" {unknown}.0% " in line
    assert line.startswith("warning: ") == is_warning
    assert (MULTILINGUAL_MODEL in line) == (is_warning and create is not generate)
    assert (CHINESE_TAGGER in line) == (is_warning and create is tag)


def test_a_file_for_each_annotator_gets_two_warnings(tmp_path):
    log = read(tmp_path, tag, [record | {"label": []} for record in TAGGED[:20]], TAGGED[:20])
    assert "at least 20 records have the text of an earlier one with different labels" in log
    assert "first in 1.jsonl, line 1" in log
    assert "no record of 0.jsonl has an entity" in log
    assert "warning" not in read(tmp_path, tag, TAGGED, TAGGED)


def test_comparing_texts_takes_no_memory_for_each(tmp_path, monkeypatch):
    monkeypatch.setattr(conflicts, "_TEXT_SLOTS", 64)
    monkeypatch.setattr(conflicts, "_BLOCK_BYTES", 1024)
    tracemalloc.start()
    with conflicts.write_labeled(tmp_path) as note:
        for line in range(50_001):
            record = Encoded(rows=[], key=str(line % 50_000), content=[str(line)])
            note(record, Location("a.csv", line))
    (warning,) = conflicts.describe_conflicts("files", [tmp_path])
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert "first in a.csv, line 50000" in warning
    assert peak < 8 * 50_000, "the files' buffers take less than one hash for each record would"


LOSSES = {
    "an unknown label recurs": (
        classify,
        [*USUAL, {"text": "visit", "label": "Erika"}, {"text": "visit", "label": "ERIKA"}],
    ),
    "the only record is misspelled": (classify, [*USUAL, {"text": "visit", "label": "pos"}]),
    "the only record has no text": (classify, [*USUAL, {"text": "", "label": "positive"}]),
    "the only entity has wrong offsets": (
        tag,
        [*TAGGED, {"text": "visit", "label": [[2, 90, "positive"]]}],
    ),
}


@pytest.mark.parametrize("loss", LOSSES)
def test_a_systematic_loss_fails_however_few_the_records(tmp_path, loss):
    told = []
    with pytest.raises(DataError) as caught:
        read(tmp_path, *LOSSES[loss], told=told)
    assert caught.value.reason == "UnusableRecords"
    assert not [word for word in ("Erika", "pos") if word in str(caught.value)]
    assert ("'Erika' (1)" if "recurs" in loss else "skipped records have positive") in str(told)


@pytest.mark.parametrize("loss", LOSSES)
def test_a_private_training_only_warns_of_it(tmp_path, loss):
    log = read(tmp_path, *LOSSES[loss], **PRIVATE)
    assert "warning: recipe.data.files: " in log
    assert ("Erika" in log) == ("recurs" in loss)


def test_a_typo_is_tolerated_at_a_participant_that_lacks_another_label(tmp_path):
    told = []
    log = read(tmp_path, classify, [*USUAL, {"text": "visit", "label": "negatvie"}], told=told)
    assert "skipped 1," in log
    assert "negatvie" not in log
    assert "'negatvie' (1)" in told[0]


def test_records_that_are_left_out_are_no_damage_unless_a_file_has_no_others(tmp_path):
    class Rejecting(LabeledTextEncoder):
        def encode_record(self, values, *more):
            if values["label"] == "positive":
                raise LeftOut("the annotator rejected it")
            return super().encode_record(values, *more)

    def create(options):
        return Rejecting(classify(options).reader, a_tokenizer())

    rejected = [{"text": "visit", "label": "positive"}] * 600
    log = read(tmp_path, create, USUAL + rejected)
    assert "the annotator rejected it (and 599 more like it)" in log
    assert "warning" not in log
    with pytest.raises(DataError, match="6 of 906 records are unusable"):
        read(tmp_path, create, USUAL + rejected + [{"text": "", "label": "negative"}] * 6)
    with pytest.raises(DataError, match=r"all records of 1\.jsonl are rejected"):
        read(tmp_path, create, USUAL, rejected[:1])


@pytest.mark.promise
def test_the_owner_finds_the_values_on_the_scratch_volume_and_not_in_the_log(
    tmp_path, monkeypatch, capfd
):
    site = ClassifierSite(tmp_path, monkeypatch)
    site.write(
        "train", [(f"w{50 + number}", ["w10"]) for number in range(20)] + [("w5", ["Erika"])]
    )
    site.begin()
    capfd.readouterr()
    site.run(site.task(steps=1))
    log, (file,) = "".join(capfd.readouterr()), site.federation.scratch.rglob("data.log")
    assert "records by label: w10 (20), w11 (0), w12 (0)" in log
    assert not [value for value in ("Erika", " w50 ") if value in log]
    assert "'Erika' (1)" in file.read_text()
    preview = file.parent / "tokens/training-records.txt"
    assert str(preview) in log
    assert all(f" {word} " in preview.read_text() for word in ("w50", "w60", "w69"))
