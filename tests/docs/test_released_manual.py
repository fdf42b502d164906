"""Users copy from the manual and the examples, so what the last release showed still works."""

import argparse
import importlib
import importlib.util
import re
import shlex
from pathlib import Path

import pytest
import yaml

from fedoperator.api.validation import validate
from fedoperator.cli import habits, main
from tests.support.docs import ROOT, blocks, commands
from tests.support.manifest_pieces import whole
from tests.support.releases import LATEST, search_release, unpack_release

IMPORT = r"from (fed(train|operator)[a-z0-9_.]*) import ([A-Za-z0-9_, ]*)"
SHOWN = ("README.md", "docs", "examples", "charts")
# The program may follow `ssh`, `podman run` or a pipe, and its arguments end at a redirection.
ARGUMENTS = re.compile(r"(?:(?<!\S)(?<!-n )fedtrain|fedoperator\.cli) ([^|>&]*)")
FOLDER = re.compile(r"--(?:claim|secret|scripts|data|base) (?:[\w-]+=)?(\w[\w/.-]*)")
"""The parser checks that these exist."""
UID = "1a2b3c4d-0000-4000-8000-000000000000"
OTHER_PROGRAMS = ("helm ", "kind ", "kubectl ")
"""For these, `fedtrain` is the name of a release or a namespace."""


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("manual") / "released"
    unpack_release(LATEST, folder, *SHOWN)
    return folder


def list_commands(folder: Path) -> list[str]:
    return [command for page in sorted(folder.rglob("*.md")) for command in commands(page)]


def can_parse(parser: argparse.ArgumentParser, line: str) -> bool:
    try:
        habits.parse(parser, habits.normalize(shlex.split(line)))
    except SystemExit as ended:
        return ended.code == 0  # as after --help or --version
    return True


def is_importable(module: str, name: str) -> bool:
    """This does not load a submodule, because `fedtrain.hf` would take seconds."""
    found = importlib.import_module(module)
    if hasattr(found, "__path__") and importlib.util.find_spec(f"{module}.{name}"):
        return True
    return hasattr(found, name)


def test_every_import_that_the_last_release_showed_still_works() -> None:
    shown = set()
    for module, _, names in re.findall(IMPORT, search_release(LATEST, IMPORT, *SHOWN)):
        assert names, f"cannot read the names that are imported from {module}"
        shown |= {(module, name.split()[0]) for name in names.split(",")}
    assert ("fedtrain", "rounds") in shown
    assert [one for one in sorted(shown) if not is_importable(*one)] == []


def test_every_manifest_that_the_last_release_showed_is_still_valid(released: Path) -> None:
    pages = [released / "README.md", *released.glob("docs/**/*.md")]
    texts = [text for page in pages for _, text in blocks(page, "yaml")]
    texts += [file.read_text() for file in released.glob("examples/**/*.yaml")]
    documents = [whole(piece) for text in texts for piece in yaml.safe_load_all(text)]
    trainings = [document for document in documents if document is not None]
    assert len(trainings) > 50
    for training in trainings:
        assert [str(problem) for problem in validate.check_training(None, training)] == []
    print(f"{len(trainings)} manifests of {LATEST} are valid")


def test_every_fedtrain_command_that_the_last_release_showed_still_parses(
    released: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    lines = []
    for command in list_commands(released):
        if "fedoperator.cli" in command or not command.startswith(OTHER_PROGRAMS):
            lines += ARGUMENTS.findall(command.replace(" /", " "))  # All paths are in tmp_path.
    assert len(lines) > 100
    for folder in FOLDER.findall("\n".join(lines)):
        Path(folder).mkdir(parents=True, exist_ok=True)
    parser = main.build_parser()
    assert [line for line in lines if not can_parse(parser, line.replace("UID", UID))] == []
    print(f"{len(lines)} commands of {LATEST} parse")


def test_every_target_of_make_that_the_last_release_showed_still_exists(released: Path) -> None:
    shown = {one.split()[1] for one in list_commands(released) if one.startswith("make ")}
    assert "run" in shown
    targets = re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.M)
    assert shown <= set(targets)
