"""Every value of the chart has one description and bounds; helm refuses unknown and mistyped
values.
"""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import yaml

from generate import values
from tests.support.chart.documents import CHART, HelmError
from tests.support.chart.sample_values import DEFAULTS, OTHERWISE, Path, leaves, objects, put

SCHEMA = json.loads((CHART / "values.schema.json").read_text())
OF_EVERY_TYPE = {str: "a word", int: 3, bool: True, list: ["a"], dict: {"a": {"b": []}}}


@pytest.fixture(scope="module")
def refused(helm: Callable[..., str], tmp_path_factory) -> Callable[[Any], str]:
    """Helm's error message for values that helm must refuse."""
    file = tmp_path_factory.mktemp("values") / "values.yaml"

    def said(given: Any) -> str:
        file.write_text(yaml.safe_dump(given))
        with pytest.raises(HelmError) as error:
            helm("template", "fedtrain", CHART, "--values", file)
        return str(error.value)

    return said


def at(path: Path) -> str:
    return f"at '/{'/'.join(path)}'"


# Tests that each value of the chart has one description.


def test_every_value_has_a_message_in_the_schema_and_a_line_in_the_readme():
    page = (CHART / "README.md").read_text()
    for path, default in leaves():
        rules: Any = SCHEMA
        for name in path:
            rules = rules["properties"][name]
            assert len(rules["description"].split()) >= 2, path
            assert rules["description"].endswith("."), path
        assert f"| `{'.'.join(path)}` | `" in page, path
        (written,) = re.findall(rf"^\| `{re.escape('.'.join(path))}` \| `(.*?)` \|", page, re.M)
        assert yaml.safe_load(written) == default


def test_a_field_without_a_comment_is_reported():
    with pytest.raises(
        ValueError, match=r"^image\.tag: has no description; write a comment above it$"
    ):
        list(values.values("# An image.\nimage:\n  # Where.\n  repository: a\n  tag: b\n"))


def test_a_field_that_the_schema_does_not_know_is_reported():
    described = list(values.values("# Of nobody.\nnobodys: 1\n"))
    with pytest.raises(ValueError, match=r"^nobodys: is not in values\.schema\.json$"):
        values.schema(json.dumps(SCHEMA), described)


def test_a_comment_belongs_to_the_field_below_it_alone():
    text = "# Of the file.\n\n# Of a\n# number.\na: 1\n# Of words.\nb:\n  # Of one.\n  c: x\n"
    found = [(v.name, v.default, v.text) for v in values.values(text)]
    assert found == [("a", "1", "Of a number."), ("b", None, "Of words."), ("b.c", "x", "Of one.")]


# Tests that helm refuses unknown fields.


def test_schema_and_values_have_the_same_fields():
    def fields(rules: Any, path: Path = ()) -> Iterator[Path]:
        for name, rule in rules.get("properties", {}).items():
            yield from fields(rule, (*path, name))
        if path and "properties" not in rules:
            yield path

    assert set(fields(SCHEMA)) == {path for path, _ in leaves()} | {("global",)}


def test_every_object_refuses_what_it_does_not_know(refused):
    given: Any = {}
    for path in objects():
        given = put(given, (*path, "unknown"), 1)
    for path, items in (
        ("imagePullSecrets", 1),
        ("tolerations", 1),
        ("topologySpreadConstraints", 1),
    ):
        given = put(given, (path,), [OTHERWISE[path][0] | {"unknown": items}])
    given = put(given, ("affinity", "unknown"), {})
    said = refused(given)
    lists = [
        (name, "0") for name in ("imagePullSecrets", "tolerations", "topologySpreadConstraints")
    ]
    for path in [*objects(), *lists, ("affinity",)]:
        place = at(path) if path else "at ''"
        assert f"{place}: additional properties 'unknown' not allowed" in said, path


def test_no_object_of_the_schema_is_open_but_for_what_kubernetes_checks():
    free = {"nodeAffinity", "podAffinity", "podAntiAffinity", "matchExpressions", "global"}

    def opened(rules: Any, name: str) -> Iterator[str]:
        if rules.get("type") == "object" and "additionalProperties" not in rules:
            yield name
        for kind in ("properties", "$defs"):
            for child, rule in rules.get(kind, {}).items():
                yield from opened(rule, child)
        if "items" in rules:
            yield from opened(rules["items"], name)

    assert set(opened(SCHEMA, "the whole")) <= free


# Tests that helm refuses values of another type.


@pytest.mark.parametrize("wrong", OF_EVERY_TYPE, ids=lambda kind: kind.__name__)
def test_a_value_of_another_type_is_refused(refused, wrong):
    given: Any = {}
    mistyped = [path for path, default in leaves() if type(default) is not wrong]
    for path in mistyped:
        given = put(given, path, OF_EVERY_TYPE[wrong])
    said = refused(given)
    assert len(mistyped) >= 25
    assert [path for path in mistyped if at(path) not in said] == []


@pytest.mark.parametrize("wrong", ["a word", 3, True, ["a"]], ids=str)
def test_anything_but_an_object_in_place_of_one_is_refused(refused, wrong):
    outermost = [path for path in objects() if len(path) == 1]
    said = refused(dict.fromkeys((name for (name,) in outermost), wrong))
    assert [path for path in outermost if at(path) not in said] == []


def test_a_wrong_type_inside_a_list_or_map_is_refused(refused):
    given: Any = {}
    for path, default in leaves():
        if isinstance(default, list):
            given = put(given, path, [[]])
        elif isinstance(default, dict) and path[-1] != "affinity":
            given = put(given, path, {"a": []})
    said = refused(given)
    for path, default in leaves():
        if isinstance(default, list):
            assert at((*path, "0")) in said
        elif isinstance(default, dict) and path[-1] != "affinity":
            assert at((*path, "a")) in said


# Tests that helm refuses values beyond their bounds.


def bounded(rules: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Every text, number and list in the schema, with its path in the chart's values."""
    if "$ref" in rules:
        rules = SCHEMA["$defs"][rules["$ref"].rpartition("/")[2]]
    for name, rule in rules.get("properties", {}).items():
        yield from bounded(rule, (*path, name))
    if rules.get("type") in ("string", "integer", "array"):
        yield path, rules


def beyond(rules: Any) -> Iterator[Any]:
    if rules["type"] == "integer":
        yield from (rules["minimum"] - 1, rules["maximum"] + 1, rules["minimum"] + 0.5)
    elif rules["type"] == "array":
        yield ["a"] * (rules["maxItems"] + 1)
    else:
        yield "a" * (rules["maxLength"] + 1)
        if "pattern" in rules:
            yield "?!"


@pytest.mark.thorough
@pytest.mark.parametrize("which", range(3))
def test_a_value_beyond_its_bounds_is_refused(refused, which):
    given, places = {}, []
    for path, rules in bounded(SCHEMA):
        wrong = list(beyond(rules))
        if which < len(wrong) and path[:1] != ("affinity",):
            given, places = put(given, path, wrong[which]), [*places, path]
    said = refused(given)
    assert len(places) >= 4
    assert [path for path in places if at(path) not in said] == []


def test_a_word_outside_an_enum_is_refused(refused):
    said = refused({"logLevel": "LOUD", "image": {"pullPolicy": "Sometimes"}})
    assert "at '/logLevel': value must be one of 'DEBUG', 'INFO', 'WARNING', 'ERROR'" in said
    assert "at '/image/pullPolicy': value must be one of" in said


def test_invalid_quantities_are_refused(refused):
    given = {"resources": {"requests": {"cpu": "a lot"}, "limits": {"memory": -1}}}
    said = refused(given)
    assert "at '/resources/requests/cpu': 'a lot' does not match" in said
    assert "at '/resources/limits/memory'" in said


def test_default_and_other_values_are_accepted(helm, tmp_path):
    file = tmp_path / "values.yaml"
    for given in (DEFAULTS, {name: v for name, v in OTHERWISE.items() if "." not in name}):
        file.write_text(yaml.safe_dump(given))
        image = "--set=image.repository=example.com/a"
        assert "kind: Deployment" in helm("template", "fedtrain", CHART, "--values", file, image)


# Tests of values that exclude each other.


@pytest.mark.parametrize(
    ("given", "sentence"),
    [
        (
            {"watch": {"clusterWide": True, "namespace": "a"}},
            'watch.namespace: "a", but watch.clusterWide is true; set one of the two',
        ),
        (
            {"metrics": {"serviceMonitor": {"enabled": True}, "podMonitor": {"enabled": True}}},
            "metrics.podMonitor.enabled: true, as is metrics.serviceMonitor.enabled",
        ),
        (
            {"metrics": {"serviceMonitor": {"enabled": True}, "service": {"enabled": False}}},
            "metrics.serviceMonitor.enabled: true, but metrics.service.enabled is false",
        ),
    ],
)
def test_values_that_do_not_go_together_are_refused_in_a_message(refused, given, sentence):
    assert sentence in refused(given)


@pytest.mark.parametrize("repository", ["example.com/a:0.8.0", "https://example.com/a"])
def test_a_repository_that_no_node_can_pull_is_refused(refused, repository):
    image = {"image": {"repository": repository}}
    tracking = {"enabled": True, "tensorboard": {"claimName": "events"}} | image
    assert f'tracking.image.repository: "{repository}"' in refused({"tracking": tracking})
    assert f' image.repository: "{repository}"' in refused(image)


def test_a_repository_may_have_a_port_and_before_a_digest_a_tag(rendered):
    digest = "sha256:" + "a" * 64
    assert "example.com:5000/a:" in str(rendered({"image.repository": "example.com:5000/a"}))
    pinned = {"image.repository": "example.com/a:1", "image.digest": digest}
    assert f"example.com/a:1@{digest}" in str(rendered(pinned))
