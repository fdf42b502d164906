"""spec.recipe follows from the table of recipes, and released manifests keep their meaning."""

import dataclasses
import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.api import recipe_labels
from fedoperator.api.codegen import crd
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.api.validation import immutability, validate
from fedtrain.contract import RECIPE_OPTIONS, RECIPES, normalize_label
from tests.support.api import validation_parity
from tests.support.api.mistakes.recipes import south_with, with_classifier, with_recipe
from tests.support.recipes.settings import read_settings

RELEASED = json.loads(Path(__file__).with_name("released_recipes.json").read_text("utf-8"))
"""Specs as 216ec15e stored them, with the words and parameters that it made of them."""

SCHEMA = crd.spec_schema()["properties"]["recipe"]["properties"]
ODD_LABELS = [
    "$(HOME)",
    "$$",
    'say "no"',
    "a,b",
    "a=b",
    "--lora",
    "größe 心脏 🙂",
    "\\u0024",
    "a\nb",
]
MANY_LABELS = [f"{number:04d} Refund_not_showing_up_after_a_long_time" for number in range(1000)]


def parse_spec(document) -> TrainingSpec:
    assert validate.check_training(None, document) == []
    return TrainingSpec.model_validate(document["spec"])


def read_as_recipe(spec: TrainingSpec, participant: int = 0):
    args = spec.trainer_for(spec.participants[participant]).args
    assert len(args) <= 256
    assert all(len(word) <= 4096 and "$" not in word for word in args)
    return read_settings(spec.recipe.name, args)


@pytest.mark.parametrize("released", RELEASED.values(), ids=list(RELEASED))
def test_a_released_manifest_gives_the_same_words_and_parameters(released) -> None:
    spec = TrainingSpec.model_validate(released["spec"])
    trainers = map(spec.trainer_for, spec.participants)
    assert [[*one.command, *one.args] for one in trainers] == released["words"]
    identity = {"name": "notes", "namespace": "default", "uid": "1", "generation": 1}
    started = Training(**identity, spec=spec, status=TrainingStatus(round=1))
    parameters = started.effective_spec.script_parameters
    assert json.dumps(parameters) == json.dumps(released["parameters"])
    assert spec.recipe.to_dict() == released["spec"]["recipe"]


@pytest.mark.apiserver
@pytest.mark.stored
def test_the_api_server_stores_released_recipes_unchanged(a_training, kubectl) -> None:
    for name, released in RELEASED.items():
        document = a_training(name=f"released-{name}") | {"spec": released["spec"]}
        code, reply = kubectl("create", "--validate=strict", "-f", "-", document=document)
        assert code == 0, reply
        stored = kubectl.read("fedt", f"released-{name}")["spec"]
        assert stored["recipe"] == released["spec"]["recipe"]


@pytest.mark.parametrize("name", RECIPES)
def test_a_recipe_reads_what_the_operator_sends_it(a_training, name) -> None:
    info = RECIPES[name]
    labels = {"labels": ["a", "b"]} if "labels" in info.settings else {}
    columns = {role: f"my {role}" for role in info.columns[-1]}
    fields = with_recipe(name=name, data={"files": ["a"], "columns": columns}, **labels)
    spec = parse_spec(a_training(**fields))
    assert spec.trainer_for(spec.participants[0]).command[-1] == info.module
    assert dict(read_as_recipe(spec).columns) == columns
    settings = read_settings(name, [], spec.script_parameters)
    assert settings.learning_rate == info.learning_rates["all"]


@pytest.mark.parametrize("name", RECIPES)
def test_a_row_has_only_fields_of_the_schema_and_keeps_their_defaults(name) -> None:
    fields = SCHEMA | SCHEMA["data"]["properties"]
    for setting, default in RECIPES[name].settings.items():
        if setting in RECIPES[name].options and RECIPES[name].options[setting].outside:
            assert setting not in fields
        else:
            assert fields[setting].get("default", default) == default, setting


def test_a_participants_encoding_replaces_the_shared_one(a_training) -> None:
    fields = with_recipe(data={"files": ["a"], "encoding": "big5"}) | south_with(encoding="gb18030")
    spec = parse_spec(a_training(**fields))
    read = [read_settings("SFT", spec.trainer_for(one).args) for one in spec.participants]
    assert [one.encoding for one in read] == ["big5", "gb18030"]


def test_every_field_is_the_setting_of_some_recipe() -> None:
    known = {setting for info in RECIPES.values() for setting in info.settings}
    assert SCHEMA.keys() - known == {"name", "data"}


@pytest.mark.parametrize("name", ["Classification", "Embedding"])
def test_an_unknown_recipe_gets_the_real_names(a_training, name) -> None:
    (problem,) = validate.check_training(None, a_training(**with_recipe(name=name)))
    assert problem.field == "spec.recipe.name"
    assert all(known in problem.message for known in RECIPES)


@pytest.mark.parametrize(
    ("fields", "trained"),
    [
        (with_classifier(), "all"),
        (with_classifier() | {"adapters": {"rank": 8}}, "lora"),
        (with_classifier(freezeBase=True), "head"),
    ],
)
def test_the_learning_rate_depends_on_what_is_trained(a_training, fields, trained) -> None:
    spec = parse_spec(a_training(**fields))
    rates = RECIPES["TextClassification"].learning_rates
    assert spec.script_parameters["learningRate"] == rates[trained]
    assert read_as_recipe(spec).freeze_base == (trained == "head")


@pytest.mark.parametrize("labels", [ODD_LABELS, MANY_LABELS], ids=["odd", "many"])
def test_labels_and_maps_arrive_intact_and_in_order(a_training, labels) -> None:
    shared = {f"${label}": label for label in labels[:50]} | {"Cardio": labels[0]}
    fields = with_classifier(labels=labels, data={"files": ["a"], "labelMap": shared})
    spec = parse_spec(a_training(**fields | south_with(labelMap={" cardio": labels[1]})))
    north, south = read_as_recipe(spec), read_as_recipe(spec, 1)
    assert north.labels == south.labels == labels
    assert north.label_map == shared
    del shared["Cardio"]
    assert south.label_map == shared | {" cardio": labels[1]}


@given(st.lists(st.text(min_size=1, max_size=256), max_size=8, unique_by=normalize_label))
def test_any_text_survives_the_arguments(texts) -> None:
    entries = dict.fromkeys(texts, "$" * 256)
    for setting, value in (("labels", texts * 40), ("labelMap", entries)):
        option = RECIPE_OPTIONS[setting]
        words = option.write(value)
        assert all(len(word) <= 4096 and not {"$", "\0"} & set(word) for word in words)
        assert option.read([word.partition("=")[2] for word in words]) == value


@pytest.mark.promise
def test_the_order_of_a_map_does_not_change_what_a_consent_covers() -> None:
    write = RECIPE_OPTIONS["labelMap"].write
    assert write({"b": "x", "a": "y"}) == write({"a": "y", "b": "x"})


def test_labels_beyond_the_limit_are_refused(a_training) -> None:
    labels = [label * 2 for label in MANY_LABELS]
    (problem,) = validate.check_training(None, a_training(**with_classifier(labels=labels)))
    assert problem.field == "spec.recipe.labels"
    assert f"the limit is {recipe_labels.SIZE_LIMIT}" in problem.message


def test_labels_that_look_the_same_are_refused(a_training) -> None:
    labels = ["caf\u00e9", "cafe\u0301"]
    (problem,) = validate.check_training(None, a_training(**with_classifier(labels=labels)))
    assert problem.field == "spec.recipe.labels"


def test_only_a_tagger_may_map_words_to_tags(a_training, monkeypatch) -> None:
    data = {"files": ["a"], "labelMap": {"0": "O", "1": "B-Drug", "2": "i-drug"}}
    document = a_training(**with_classifier(labels=["Drug", "Disease"], data=data))
    assert len(validate.check_training(None, document)) == 3
    tagger = dataclasses.replace(RECIPES["TextClassification"], has_tags=True)
    monkeypatch.setitem(RECIPES, "TextClassification", tagger)
    assert validate.check_training(None, document) == []
    document["spec"]["recipe"]["labels"].append("O")
    assert [one.field for one in validate.check_training(None, document)] == ["spec.recipe.labels"]


def test_labels_cannot_be_reordered_once_the_training_has_started(a_training) -> None:
    old, new = (parse_spec(a_training(**with_classifier(labels=list(o)))) for o in ("ab", "ba"))
    assert [field for field, _ in immutability.find_forbidden_changes(old, new)] == ["spec.recipe"]
    assert SCHEMA["labels"]["x-kubernetes-list-type"] == "atomic"


def test_context_becomes_one_argument_for_each_column(a_training) -> None:
    data = {"files": ["a"], "columns": {"prompt": "note", "context": ["age", "ward"]}}
    spec = parse_spec(a_training(**with_recipe(data=data)))
    assert read_as_recipe(spec).columns == [
        ("prompt", "note"),
        ("context", "age"),
        ("context", "ward"),
    ]


@pytest.mark.release
@pytest.mark.apiserver
async def test_the_api_server_accepts_a_thousand_labels_and_participants(a_training, transport):
    own = {"columns": {"text": "a", "label": "b"}, "labelMap": {"x": MANY_LABELS[0]}}
    parties = [{"name": f"p{n}", "data": {"claimName": "d"}, "recipe": own} for n in range(1000)]
    fields = with_classifier(labels=MANY_LABELS, freezeBase=True) | {"participants": parties}
    assert await validation_parity.new_one(transport, "default")(a_training(**fields)) is None
