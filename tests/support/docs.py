"""Reads the code blocks and commands on the documentation's pages."""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from fedtrain.contract import SCRIPT_WARNINGS

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"


def blocks(page: Path, language: str) -> Iterator[tuple[str, str]]:
    """Yield (title or "", text) of each code block in `language` on the page."""
    text = page.read_text()
    for found in re.finditer(rf"^```{language}(?: (.*))?\n((?:.*\n)*?)```$", text, re.M):
        titled = re.fullmatch(r'title="(.*)"', found[1] or "")
        yield titled[1] if titled else "", found[2]


def commands(page: Path) -> list[str]:
    """All commands that a page shows after a `$`, with continued lines joined."""
    joined = "".join(text for _, text in blocks(page, "console")).replace("\\\n", " ")
    lines = [line for line in joined.splitlines() if line.startswith("$ ")]
    return [re.sub(r"\s+", " ", re.sub(r"\s+#.*", "", line[2:])).strip() for line in lines]


def write_files(page: Path, folder: Path) -> list[str]:
    """Write each code block that has a title to a file with the title as its name; return the
    names.
    """
    names = []
    for language in ("python", "yaml"):
        for title, text in blocks(page, language):
            if title:
                (folder / title).write_text(text)
                names.append(title)
    return names


def find_script_warnings(output: str) -> list[str]:
    """The warnings about a script's habits in a task's log or in the output of `fedtrain run`."""
    return re.findall(rf"\b({'|'.join(SCRIPT_WARNINGS)}): ", output)


def forbid_script_warnings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail the test as soon as a script in this process gets a warning about its habits."""
    monkeypatch.setattr("fedtrain.participant.script_checks.checks.log", pytest.fail)


def run(command: str, folder: Path, *, seconds: float = 300, **environment: str) -> str:
    """Run a command in a shell in `folder`, as a reader of the documentation types it.

    Returns the command's output, which must have no warning about a script.
    """
    tools = folder.parent / "tools"
    tools.mkdir(exist_ok=True)
    if not (tools / "fedtrain").exists():
        (tools / "fedtrain").write_text('#!/bin/sh\nexec python -m fedoperator.cli "$@"\n')
        (tools / "fedtrain").chmod(0o755)
    paths = [str(tools), *filter(None, [environment.pop("tools", "")]), os.environ["PATH"]]
    ended = subprocess.run(
        ["bash", "-ec", command],
        cwd=folder,
        env=os.environ | environment | {"PATH": os.pathsep.join(paths)},
        capture_output=True,
        text=True,
        timeout=seconds,
    )
    assert ended.returncode == 0, f"{command}\n{ended.stdout}{ended.stderr}"
    assert not find_script_warnings(ended.stderr), ended.stderr
    return ended.stdout + ended.stderr
