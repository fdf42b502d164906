"""systemd accepts the unit in the guide to containers, and fedtrain accepts its command."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from fedoperator.cli import main
from tests.support.docs import DOCS

PROGRAM = "/opt/fedtrain/bin/fedtrain"


def read_unit() -> str:
    page = (DOCS / "how-to" / "site-container.md").read_text()
    (unit,) = re.findall(r"```ini\n(.*?)```", page, re.DOTALL)
    return unit


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
@pytest.mark.system
def test_systemd_finds_nothing_wrong(tmp_path: Path) -> None:
    file = tmp_path / "fedtrain-agent.service"
    file.write_text(read_unit().replace(PROGRAM, sys.executable))
    done = subprocess.run(["systemd-analyze", "verify", file], capture_output=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert file.name.encode() not in done.stderr  # an unknown key is only a warning


def test_the_command_is_valid() -> None:
    (command,) = re.findall(f"ExecStart={PROGRAM} (.*)", read_unit())
    assert main.build_parser().parse_args(shlex.split(command)).out == Path("/srv/fedtrain")
