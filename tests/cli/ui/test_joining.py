"""`fedtrain run --ui` has a page while it waits for invited sites."""

import re
from urllib.request import urlopen

import pytest

from benchmarks.harness.coordinator import until
from devcluster.ports import free_ports
from fedoperator.cli import main
from fedoperator.runtime.gateway.gateway_process import KEYS_FILE
from fedoperator.sites.agent import joining
from tests.support.sites.invitations import a_manifest, invite
from tests.support.sites.owner_page import read_text
from tests.support.sites.terminals import PATIENCE, Terminal

pytestmark = pytest.mark.processes


@pytest.mark.release
def test_one_link_names_who_has_not_joined_and_then_shows_the_training(tmp_path, monkeypatch):
    def join(name: str) -> None:
        (tmp_path / name).mkdir()
        joining.join(invitations[name], joining.KeyFolder(tmp_path / name), None, print)

    def read_page() -> str:
        with urlopen(links[0], timeout=PATIENCE) as answer:
            return read_text(answer.read().decode())

    monkeypatch.setattr(joining, "_POLL_INTERVAL", 0.3)
    file, (port,) = a_manifest(tmp_path), free_ports(1)
    invitations = invite(file, "north", "south", f"--url=https://127.0.0.1:{port}")
    with Terminal(f"fedtrain run {file} --listen 127.0.0.1:{port} --out out --ui", tmp_path) as run:
        run.shows("to join")
        links = re.findall(r"your page is at (\S+)", run.text)
        assert links
        assert "Waiting for north and south to join" in read_page()
        join("north")
        until(lambda: "Waiting for south to join" in read_page(), PATIENCE)
        join("south")
        until(lambda: "Which protection" in read_page(), PATIENCE)
        run.press_ctrl_c()
        assert run.ends() == 130
    assert run.text.count("your page is at") == 1


@pytest.mark.parametrize("command", ["describe", "report"])
def test_commands_say_that_the_run_waits_for_its_sites(command, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / KEYS_FILE).write_text('{"north": []}')
    assert main.main([command, "out"]) == 1
    (suggested,) = re.findall(
        "once its sites have joined.*`fedtrain (.*)`", capsys.readouterr().err
    )
    assert main.main(suggested.split()) == 0
    assert "north" in capsys.readouterr().out
