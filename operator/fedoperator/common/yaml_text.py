"""Reads YAML the way kubectl does, and edits a field without losing the file's comments."""

import contextlib
import copy
import functools
import itertools
import json
import re
import textwrap
from collections.abc import Iterator
from typing import Any

import yaml

from fedoperator.common.errors import UnreadableError

_Dumper: Any = type("_Dumper", (getattr(yaml, "CSafeDumper", yaml.SafeDumper),), {})


_MAX_NODES = 1_000_000
"""Limit on a document's values; the API server accepts only a few hundred thousand."""

_MAX_EVENTS = 300_000
"""Limit on the keys, values, starts and ends in a text, which decide how long it takes to read."""


class _Loader(yaml.SafeLoader):
    """Reads YAML as kubectl does: 1e-3 is a number, 5.0 is 5, and 2026-01-31 is text. The keys of a
    mapping are text and may not repeat."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        seen: set[object] = set()
        for key, _ in node.value:
            if isinstance(key, yaml.ScalarNode) and key.value != "<<":
                if key.value in seen:
                    raise yaml.constructor.ConstructorError(
                        None, None, f"{key.value} is given twice", key.start_mark
                    )
                seen.add(key.value)
        return super().construct_mapping(node, deep)

    def flatten_mapping(self, node: yaml.MappingNode) -> None:
        """Expand `<<` merges, and turn boolean and numeric keys into strings."""
        super().flatten_mapping(node)
        for key, _ in node.value:
            if key.tag in (_BOOL, _FLOAT, _INT):
                key.value = json.dumps(self.yaml_constructors[key.tag](self, key))
                key.tag = self.DEFAULT_SCALAR_TAG

    def integer(self, node: yaml.ScalarNode) -> int:
        node.value = node.value.lower()  # PyYAML knows 0x, but not 0X.
        return self.construct_yaml_int(node)

    def number(self, node: yaml.ScalarNode) -> int | float:
        """Read a float as Go writes it: whole numbers below 1e21 become integers."""
        given: float = self.construct_yaml_float(node)
        return int(given) if given.is_integer() and abs(given) < 1e21 else given


_BOOL, _FLOAT, _INT, _NULL, _TIMESTAMP = (
    f"tag:yaml.org,2002:{name}" for name in ("bool", "float", "int", "null", "timestamp")
)
_Loader.yaml_implicit_resolvers = {
    first: [(tag, form) for tag, form in resolvers if tag not in (_TIMESTAMP, _FLOAT, _INT)]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_NUMBERS = {
    _INT: r"^[-+]?(0|[1-9][0-9_]*|0[xX][0-9a-fA-F_]+|0[0-7_]+)$",
    _FLOAT: r"^([-+]?([0-9][0-9_]*\.[0-9_]*|\.[0-9][0-9_]*|[0-9]+(?=[eE]))([eE][-+]?[0-9]+)?"
    r"|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN))$",
}
for _tag, _form in _NUMBERS.items():
    _Loader.add_implicit_resolver(_tag, re.compile(_form), list("-+0123456789."))
    # Quote text like 12e4 or -.5, which kubectl and `_Loader` would read as a number.
    _Dumper.add_implicit_resolver(_tag, re.compile(_form), list("-+0123456789."))
# kubectl also allows underscores before an exponent.
_Dumper.add_implicit_resolver(
    _FLOAT, re.compile(r"^[-+]?[0-9._]+[eE][-+]?[0-9]+$"), list("-+0123456789.")
)
_Loader.add_constructor(_INT, _Loader.integer)
_Loader.add_constructor(_FLOAT, _Loader.number)


def load_documents(text: str) -> list[Any]:
    """The documents of a YAML or JSON text, without empty documents. Raises yaml.YAMLError."""
    return copy.deepcopy(_parse_documents(text))


# Parsing in Python is slow, and an agent reads a consent five times for each change of its status.
@functools.lru_cache(maxsize=4)
def _parse_documents(text: str) -> list[Any]:
    found = yaml.load_all(_replace_tabs(text), _Loader)
    return [document for document in found if document is not None]


def _replace_tabs(text: str) -> str:
    """Turn JSON's tab indents, which YAML forbids, into spaces. No JSON string spans lines."""
    if not text.lstrip().startswith("{"):
        return text
    return re.sub(r"^\s+", lambda indent: indent[0].replace("\t", " "), text, flags=re.M)


def read(text: str) -> list[Any]:
    """The documents of a YAML or JSON text, without empty documents. Raises UnreadableError."""
    if _is_too_long(text):
        raise UnreadableError(
            f"has more than {_MAX_EVENTS:,} keys, values and brackets, which Kubernetes cannot "
            "store; check the path, and note that a training has at most 1,000 participants"
        )
    try:
        found = load_documents(text)
    except yaml.reader.ReaderError as error:
        raise UnreadableError(
            f"is not text at character {error.position}; check the path"
        ) from error
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        where = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        what = f"{error.problem}; correct it there or just before"
        if "found character '\\t'" in what:
            what = "a tab; indent with spaces"
        raise UnreadableError(f"is not valid YAML{where}: {what}") from error
    except (yaml.YAMLError, RecursionError, ValueError) as error:
        raise UnreadableError(
            f"is not valid YAML: {' '.join(str(error).split())}; correct it"
        ) from error
    if any(_count_nodes(document, {}) > _MAX_NODES for document in found):
        raise UnreadableError(
            "contains too many values, because aliases refer to aliases; write the values out"
        )
    return found


def _is_too_long(text: str) -> bool:
    """Count with libyaml, which takes a second where `_Loader` would take a minute."""
    if len(text) < _MAX_EVENTS:
        return False
    events = yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    try:
        return next(itertools.islice(events, _MAX_EVENTS, None), None) is not None
    except yaml.YAMLError:
        return False  # `_Loader` stops there too, with a better message


def _count_nodes(value: Any, known: dict[int, int]) -> int:
    """The number of values with all aliases expanded, not following cycles."""
    if not isinstance(value, dict | list):
        return 1
    if id(value) not in known:
        known[id(value)] = 0
        inside = value.values() if isinstance(value, dict) else value
        known[id(value)] = 1 + sum(_count_nodes(one, known) for one in inside)
    return known[id(value)]


def find_line(text: str, field: str) -> int:
    """The line of a field like spec.participants[2].name, or else of its nearest parent."""
    node, line = yaml.compose(_replace_tabs(text), _Loader), 1
    for part in re.findall(r"[^.\[\]]+", field):
        inside: dict[str, tuple[yaml.Node, yaml.Node]] = {}
        if isinstance(node, yaml.MappingNode):
            inside = {key.value: (key, value) for key, value in node.value}
        elif isinstance(node, yaml.SequenceNode):
            inside = {str(index): (value, value) for index, value in enumerate(node.value)}
        if part not in inside:
            break
        key, node = inside[part]
        line = key.start_mark.line + 1
    return line


def replace_field(text: str, field: str, value: Any) -> str:
    """Set a top-level field in a valid single-document text, as `replace_documents` does."""
    (document,) = load_documents(text)
    return replace_documents(text, [{**document, field: value}])


def replace_documents(text: str, wanted: list[Any]) -> str:
    """Change the documents of a valid text, and append further ones. Fields that stay the same keep
    their comments and layout, unless their parent is in flow style."""
    old = load_documents(text)
    text = _replace_tabs(text).removesuffix("\n") + "\n"
    roots = [root for root in yaml.compose_all(text, _Loader) if root.tag != _NULL]
    edits = [e for one in zip(roots, old, wanted, strict=False) for e in _list_edits(text, *one)]
    for start, end, lines in reversed(edits):
        text = text[:start] + lines + text[end:]
    text = "---\n".join([text, *map(dump_yaml, wanted[len(old) :])])
    with contextlib.suppress(yaml.YAMLError):  # an edit may have removed an anchor
        if load_documents(text) == wanted:
            return text
    return "---\n".join(map(dump_yaml, wanted))


def _list_edits(text: str, node: yaml.Node, old: Any, new: Any) -> Iterator[tuple[int, int, str]]:
    """The ranges of lines to replace in a block mapping, in order."""
    if not _is_block(node):
        return
    indent = " " * node.value[0][0].start_mark.column
    for key, value in node.value:
        name, start, end = key.value, key.start_mark.index - len(indent), _find_end(text, value)
        if name not in new:
            yield start, end, ""
        elif _is_block(value) and isinstance(new[name], dict) and new[name]:
            yield from _list_edits(text, value, old[name], new[name])
        elif old[name] != new[name]:
            yield start, end, textwrap.indent(dump_yaml({name: new[name]}), indent)
    if added := {name: value for name, value in new.items() if name not in old}:
        yield end, end, textwrap.indent(dump_yaml(added), indent)


def _is_block(node: yaml.Node) -> bool:
    return isinstance(node, yaml.MappingNode) and not node.flow_style


def _find_end(text: str, node: yaml.Node) -> int:
    """The end of a value's last line. A block's own end is after the next field's comments."""
    if isinstance(node, yaml.CollectionNode) and not node.flow_style:
        return _find_end(text, node.value[-1][1] if _is_block(node) else node.value[-1])
    return text.index("\n", node.end_mark.index - 1) + 1


def dump_yaml(document: Any) -> str:
    text: str = yaml.dump(document, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=100)
    return text
