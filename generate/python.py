"""Writes the Python API reference from the signatures and docstrings of the public SDK.

The source is parsed rather than imported, so that generating the page needs neither torch nor
Transformers.
"""

import ast
import re
import textwrap
from collections.abc import Iterator

from generate import ROOT
from generate.text import FRONT_MATTER, cell, code, flowing, plain, table

Definition = ast.FunctionDef | ast.ClassDef

INTRODUCTION = f"""{FRONT_MATTER}
# Python API

This page lists the functions and classes that training scripts and notebooks use.
"""
MODULES = {
    "fedtrain": "The SDK for training scripts. See [how to use it](../how-to/script.md).",
    "fedtrain.hf": "Runs a Transformers `Trainer`, with or without PEFT, as a participant.",
    "fedtrain.errors": (
        "The exceptions that the SDK raises. Each has a `reason`, which is listed in "
        "[Failures and reasons](failures.md#the-script-and-its-volumes)."
    ),
    "fedoperator.notebook": (
        "Defines, runs and inspects trainings from Python, for example "
        "[in a notebook](../how-to/tracking.md#train-from-a-notebook)."
    ),
}
"""The public modules, each with the introduction to its section."""

FIRST = (
    "rounds",
    "train_each_round",
    "train_across_rounds",
    "FederatedTraining",
    "Run",
    "LocalRun",
    "ClusterRun",
    "Round",
    "StateDict",
)
"""The names that readers need first, in order; they precede the other names of their module."""

SOURCES = {"fedtrain": ROOT / "trainer", "fedoperator": ROOT / "operator"}
TABLES = {"Args": "Parameter", "Attributes": "Attribute", "Raises": "Raises"}
"""The docstring sections that become tables, each with the heading of its first column."""

WIDTH = 84
"""The number of columns that the website shows without scrolling."""


def files() -> dict[str, str]:
    return {"docs/reference/python.md": page()}


def page() -> str:
    parts = [INTRODUCTION]
    for module, introduction in MODULES.items():
        parts.append(f"## {module}\n\n{introduction}\n")
        found = {name: find_definition(module, name) for name in exported_names(module)}
        for name, node in sorted(found.items(), key=lambda item: _rank(item[1])):
            parts.append(f"### {module}.{name}\n")
            parts += _class(name, node) if isinstance(node, ast.ClassDef) else _function(name, node)
    return "\n".join(parts)


def exported_names(module: str) -> list[str]:
    """The functions and classes in a module's `__all__`, or its public classes if it has none."""
    body = _parse(module).body
    for node in body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
            return [name for name in ast.literal_eval(node.value) if not name.startswith("_")]
    return [n.name for n in body if isinstance(n, ast.ClassDef) and not n.name.startswith("_")]


def find_definition(module: str, name: str) -> Definition:
    """Follow imports to the definition of `module.name`, including lazy ones."""
    tree = _parse(module)
    for definition in tree.body:
        if isinstance(definition, Definition) and definition.name == name:
            return definition
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module:
            for alias in node.names:
                if (alias.asname or alias.name) == name:
                    return find_definition(node.module, alias.name)
    raise LookupError(f"{module} neither defines nor imports a function or class named {name}")


def _parse(module: str) -> ast.Module:
    path = SOURCES[module.partition(".")[0]].joinpath(*module.split("."))
    file = path / "__init__.py" if (path / "__init__.py").exists() else path.with_suffix(".py")
    return ast.parse(file.read_text())


def _rank(node: Definition) -> int:
    return FIRST.index(node.name) if node.name in FIRST else len(FIRST)


def _function(name: str, node: ast.FunctionDef) -> list[str]:
    return [_python(signature(name, node)), render_docstring(ast.get_docstring(node) or "")]


def _class(name: str, node: ast.ClassDef) -> Iterator[str]:
    """Yield a class's constructor, its docstring, a table of its properties, and its methods."""
    methods = {each.name: each for each in node.body if isinstance(each, ast.FunctionDef)}
    bases = [ast.unparse(base).partition("[")[0] for base in node.bases]
    if "abc.ABC" in bases:
        bases.remove("abc.ABC")
    elif "__init__" in methods:
        yield _python(signature(name, methods["__init__"]))
    if bases:
        yield f"Subclass of {', '.join(map(code, bases))}.\n"
    yield render_docstring(ast.get_docstring(node) or "")

    public = [method for method in methods.values() if not method.name.startswith("_")]
    if properties := [method for method in public if _is_decorated(method, "property")]:
        rows = [
            [code(p.name), code(_annotation(p.returns)), cell(ast.get_docstring(p) or "")]
            for p in properties
        ]
        yield table(["Property", "Type", "Description"], rows)
    for method in public:
        if method not in properties:
            yield f"#### {name}.{method.name}\n"
            owner = f"{name}." if _is_decorated(method, "classmethod") else ""
            yield from _function(owner + method.name, method)


def _is_decorated(node: ast.FunctionDef, decorator: str) -> bool:
    return decorator in map(ast.unparse, node.decorator_list)


def signature(name: str, node: ast.FunctionDef) -> str:
    """The signature as a caller sees it, with one parameter per line if it is too wide."""
    parameters = [text for text in _parameters(node.args) if text not in ("self", "cls")]
    returns = "" if node.name == "__init__" else f" -> {_annotation(node.returns)}"
    line = f"{name}({', '.join(parameters)}){returns}"
    if len(line) <= WIDTH:
        return line
    return "\n".join([f"{name}(", *(f"    {text}," for text in parameters), f"){returns}"])


def _parameters(arguments: ast.arguments) -> Iterator[str]:
    positional = [*arguments.posonlyargs, *arguments.args]
    required = [None] * (len(positional) - len(arguments.defaults))
    for argument, default in zip(positional, [*required, *arguments.defaults], strict=True):
        yield _parameter(argument, default)
        if argument in arguments.posonlyargs[-1:]:
            yield "/"
    if arguments.vararg:
        yield f"*{_parameter(arguments.vararg, None)}"
    elif arguments.kwonlyargs:
        yield "*"
    yield from map(_parameter, arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    if arguments.kwarg:
        yield f"**{_parameter(arguments.kwarg, None)}"


def _parameter(argument: ast.arg, default: ast.expr | None) -> str:
    annotation = f": {_annotation(argument.annotation)}" if argument.annotation else ""
    return argument.arg + annotation + (f" = {ast.unparse(default)}" if default else "")


def _annotation(node: ast.expr | None) -> str:
    """An annotation without the quotes of a forward reference."""
    if isinstance(node, ast.Constant):
        return str(node.value)
    return ast.unparse(node) if node else "Any"


def render_docstring(text: str) -> str:
    """Convert a Google-style docstring to Markdown; an indented block becomes a code example."""
    parts = []
    # A block starts at an unindented line after a blank one, so it includes an example below it.
    for block in re.split(r"\n\n(?=\S)", text):
        first, _, rest = block.partition("\n")
        section = re.fullmatch(r"([A-Z][a-z]+):", first)
        if section is None:
            paragraph, _, example = block.partition("\n\n")
            parts.append(f"{plain(flowing(paragraph))}\n")
        elif section[1] in TABLES:
            parts.append(table([TABLES[section[1]], "Description"], _entries(rest)))
            example = ""
        elif section[1].startswith("Example"):
            example = rest
        else:
            parts.append(f"**{first}** {plain(flowing(textwrap.dedent(rest)))}\n")
            example = ""
        if example:
            parts.append(_python(textwrap.dedent(example).strip()))
    return "\n".join(parts)


def _entries(section: str) -> Iterator[list[str]]:
    """Yield a row for each `name: description` of a section; continuation lines are indented."""
    for entry in re.split(r"\n(?=\S)", textwrap.dedent(section).strip()):
        names, _, description = entry.partition(":")
        yield [", ".join(map(code, names.split(", "))), cell(description)]


def _python(source: str) -> str:
    return f"```python\n{source}\n```\n"
