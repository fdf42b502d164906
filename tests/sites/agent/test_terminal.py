"""The agent's lines have times, and also go to a file that cannot fill the disk."""

import re
import stat
from pathlib import Path

import pytest

from fedoperator.sites.agent import terminal
from fedoperator.sites.agent.terminal import Terminal

TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d"
Printed = pytest.CaptureFixture[str]


def test_a_message_has_its_time_and_a_manifest_in_it_can_be_pasted(
    tmp_path: Path, capsys: Printed
) -> None:
    Terminal(tmp_path).log("add this:\n---\nkind: FederatedSite")
    text, file = " add this:\n---\nkind: FederatedSite\n", tmp_path / "agent.log"
    assert re.fullmatch(TIME + text, capsys.readouterr().out)
    assert re.fullmatch(rf"{TIME}[+-]\d\d:\d\d{text}", file.read_text())
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_an_open_question_holds_back_the_terminal_but_not_the_file(
    tmp_path: Path, capsys: Printed
) -> None:
    output = Terminal(tmp_path)
    output.hold()
    output.log("training")
    assert capsys.readouterr().out == ""
    output.release()
    assert re.fullmatch(f"{TIME} training\n", capsys.readouterr().out)
    assert (tmp_path / "agent.log").read_text().count("training") == 1


def test_the_file_keeps_the_latest_lines_within_its_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(terminal, "LOG_LIMIT", 500)
    for number in range(200):
        Terminal(tmp_path).log(f"line {number}")
    newer, older = sorted(tmp_path.iterdir())
    assert max(newer.stat().st_size, older.stat().st_size) < 550
    kept = [int(one) for one in re.findall(r"line (\d+)", older.read_text() + newer.read_text())]
    assert kept == list(range(200 - len(kept), 200))
    assert len(kept) > 10


def test_a_file_that_cannot_be_written_is_mentioned_once_and_a_link_is_not_followed(
    tmp_path: Path, capsys: Printed
) -> None:
    (tmp_path / "agent.log").symlink_to(tmp_path / "key")
    output = Terminal(tmp_path)
    output.log("one")
    output.log("two")
    lines = [line.split(" ", 2)[2] for line in capsys.readouterr().out.splitlines()]
    assert [line.partition(" to ")[0] for line in lines] == ["one", "cannot write", "two"]
    assert not (tmp_path / "key").exists()
