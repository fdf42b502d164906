"""A missing extra or an unsupported platform gives a message, and never a traceback."""

import functools
import importlib.metadata
import json
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from fedoperator.cli import main
from fedtrain.common import installation
from tests.support.kubectl import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

RUN_COMMANDS = """
import contextlib, io, json, sys, traceback
from fedoperator.cli.main import main

results = []
for words in json.loads(sys.argv[1]):
    said = io.StringIO()
    with contextlib.redirect_stdout(said), contextlib.redirect_stderr(said):
        try:
            code = main(words)
        except SystemExit as end:
            code = end.code
    results.append([1, code] if isinstance(code, str) else [code, said.getvalue()])
print(json.dumps(results))
"""


def list_distributions(*extras):
    """The packages that pip installs for some extras, with those that they require."""
    found = set()
    waiting = [*PROJECT["dependencies"], *(f"fedtrain[{extra}]" for extra in extras)]
    while waiting:
        wanted = Requirement(waiting.pop())
        name = canonicalize_name(wanted.name)
        if name == "fedtrain":
            for extra in wanted.extras:
                waiting += PROJECT["optional-dependencies"][extra]
        elif name not in found and (wanted.marker is None or wanted.marker.evaluate()):
            found.add(name)
            waiting += importlib.metadata.requires(name) or []
    return found


@functools.cache
def map_modules():
    """The distributions that provide each top-level module of this environment."""
    modules = importlib.metadata.packages_distributions()
    return {module: set(map(canonicalize_name, names)) for module, names in modules.items()}


def run_with(extras, commands, folder):
    """The exit code and output of each command, as if only `extras` were installed."""
    installed = list_distributions(*extras) | {"fedtrain"}
    hidden = [module for module, names in map_modules().items() if not names & installed]
    hidden = [module for module in hidden if module not in sys.stdlib_module_names]
    # Unlike a patch in this process, sitecustomize also applies to the programs that commands run.
    (folder / "sitecustomize.py").write_text(
        f"import sys\nsys.modules.update(dict.fromkeys({hidden}))"
    )
    paths = os.pathsep.join(map(str, [folder, ROOT / "operator", ROOT / "trainer"]))
    ended = subprocess.run(
        [sys.executable, "-c", RUN_COMMANDS, json.dumps(commands)],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": paths},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert "Traceback" not in ended.stderr
    return json.loads(ended.stdout)


def list_commands(parser, words=()):
    yield list(words)
    for action in parser._actions:
        if isinstance(action.choices, dict):
            for name, inner in action.choices.items():
                yield from list_commands(inner, (*words, name))


HELP = [[*words, "--help"] for words in list_commands(main.build_parser())]


@pytest.mark.processes
def test_without_extras_every_command_gives_its_help_or_names_the_extra(tmp_path):
    results = run_with([], [*HELP, ["version"]], tmp_path)
    assert results.pop()[0] == 0
    for words, (code, said) in zip(HELP, results, strict=True):
        assert said.startswith("usage: ") if code == 0 else "the extra [local]" in said, words


@pytest.mark.release
@pytest.mark.processes
def test_with_local_every_command_gives_its_help_and_works_or_names_its_extra(tmp_path):
    rows = [f"parcel {n} is late,delivery\ninvoice {n} is wrong,billing\n" for n in range(30)]
    (tmp_path / "notes.csv").write_text("text,label\n" + "".join(rows))
    (tmp_path / "notes.parquet").touch()
    (tmp_path / "notes.xlsx").touch()
    columns = ["--text=text", "--label=label"]
    needs = {
        ("init", "notes.parquet", *columns): "recipes",
        ("init", "notes.xlsx", *columns): "recipes",
        ("init", "notes.csv", *columns, "--epsilon=3", "--one-record-per-person"): "signing",
        ("init", "notes.csv", *columns): None,
        ("run", "federation.yaml", "--out=out"): "recipes",
        ("predict", "out", "notes.csv"): "recipes",
        ("keys", "make", "north"): "signing",
    }
    results = run_with(["local"], [*needs, *HELP], tmp_path)
    for (words, extra), (code, said) in zip(needs.items(), results, strict=False):
        assert code == (1 if extra else 0), (words, said)
        assert extra is None or f"the extra [{extra}]" in said, (words, said)
    for words, (code, said) in zip(HELP, results[len(needs) :], strict=True):
        assert (code, said[:7]) == (0, "usage: "), words


@pytest.mark.thorough
def test_each_extra_installs_the_modules_for_which_it_is_named():
    for extra, modules in installation.EXTRAS.items():
        installed = list_distributions(extra)
        assert [module for module in modules if not map_modules()[module] & installed] == []
    extras = PROJECT["optional-dependencies"].keys() - {"dev"}
    assert list_distributions("all") == list_distributions(*extras)


def test_the_guard_knows_every_optional_module_that_fedtrain_imports():
    forms = r"import (\w+)[\w.]*(?: as \w+)?$|from (\w+)[\w.]* import "
    statement = re.compile(rf"^ *(?:lazy )?(?:{forms})", re.M)
    imported = set()
    for file in [*(ROOT / "operator").rglob("*.py"), *(ROOT / "trainer").rglob("*.py")]:
        imported.update("".join(names) for names in statement.findall(file.read_text()))
    always = {*sys.stdlib_module_names, "blake3", "fedoperator", "fedtrain", "numpy"}
    # A model card's code imports the first, and the second is imported after TensorBoard.
    never_first = {"sentence_transformers", "google"}
    known = {module for modules in installation.EXTRAS.values() for module in modules}
    assert imported - always - never_first - known == set()


def test_the_guard_leaves_other_import_errors_alone():
    with pytest.raises(ModuleNotFoundError), installation.guard("the program"):
        importlib.import_module("no_such_module")


def test_on_windows_the_command_names_wsl(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    with pytest.raises(SystemExit, match="WSL"):
        main.main(["site", "run", "--help"])


def test_every_command_has_the_same_help_when_only_its_own_module_is_loaded(capsys):
    whole = main.build_parser()
    for words in HELP:
        for parse in (main.main, whole.parse_args):
            with pytest.raises(SystemExit):
                parse(words)
        said = capsys.readouterr().out
        assert said[: len(said) // 2] == said[len(said) // 2 :]


@pytest.mark.parametrize(("command", "modules"), [("version", []), ("resume", ["suspend"])])
def test_a_command_imports_no_other_command(command, modules):
    program = (
        "import atexit, sys; from fedoperator.cli.main import main\n"
        "atexit.register(lambda: print(*sys.modules, file=sys.stderr)); main(sys.argv[1:])"
    )
    paths = os.pathsep.join(str(Path(ROOT, name)) for name in ("operator", "trainer"))
    words = [sys.executable, "-c", program, command, "--help"]
    loaded = subprocess.run(words, env={"PYTHONPATH": paths}, capture_output=True, text=True).stderr
    assert re.findall(r"fedoperator\.cli\.commands\.(\w+)", loaded) == modules
    assert ("pydantic" in loaded.split()) == bool(modules)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("words", "missing", "extra"),
    [
        ("fedtrain.verify . --roster=roster.json", "cryptography", "signing"),
        ("fedtrain.recipes.sft", "torch", "recipes"),
        ("fedtrain.recipes.text_classification", "torch", "recipes"),
        ("fedtrain.recipes.token_classification", "torch", "recipes"),
    ],
)
def test_a_program_that_a_command_starts_names_its_extra(tmp_path, words, missing, extra):
    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.modules[{missing!r}] = None")
    ended = subprocess.run(
        [sys.executable, "-m", *words.split()],
        cwd=tmp_path,
        env={"PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT / 'trainer'}"},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert (ended.returncode, len(ended.stderr.splitlines())) == (1, 1)
    assert f"the extra [{extra}]" in ended.stderr
