"""The commands of docs/tutorial/sites.md do what the page says."""

import contextlib
import re
import signal
from pathlib import Path

import pytest
import yaml

from devcluster.ports import free_ports
from fedoperator.runtime import processes
from tests.support.docs import DOCS, ROOT, blocks, commands
from tests.support.sites.terminals import Terminal

PAGE = DOCS / "tutorial" / "sites.md"
SITES = ("north", "south")
PATIENCE = 900.0
"""Seconds for one step, in which several processes may load an encoder."""


def test_the_tutorial_shows_the_file_of_the_example() -> None:
    ((title, text),) = blocks(PAGE, "yaml")
    assert (ROOT / title).read_text() == text


class Reader:
    """Types the page's commands, and does what its text says between them."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self._stack = folder, stack
        self._port = str(free_ports(1)[0])
        self.terminals: list[tuple[str, Terminal]] = []

    def type(self, command: str) -> None:
        if command.startswith("cd "):
            self.folder /= command.removeprefix("cd ")
            return
        if command.startswith("fedtrain site check"):
            self.agent(command.split()[3].partition(".")[2]).shows("Allow? [y/N]", PATIENCE)
            if "north" in command:
                self.find("fedtrain run").shows("round 1 begins", PATIENCE)
        terminal = Terminal(command.replace("8443", self._port), self.folder)
        self.terminals.append((command, self._stack.enter_context(terminal)))
        if command.startswith("fedtrain site run"):
            printed = terminal.shows("- sha256:") + terminal.shows("\n")
            with (self.folder / "sites.yaml").open("a") as file:
                file.write(printed[printed.index("---") :])
        elif command.startswith("fedtrain run"):
            terminal.shows("gateway listening", PATIENCE)
        else:
            if command.startswith(("fedtrain keys accept", "fedtrain site check")):
                terminal.shows("(yes/no)" if "accept" in command else "[y/N]")
                terminal.type("y")
            assert terminal.ends(PATIENCE) == 0, terminal.text

    def find(self, words: str) -> Terminal:
        return next(terminal for command, terminal in self.terminals if words in command)

    def agent(self, site: str) -> Terminal:
        return self.find(f"--name {site}")

    def consent_and_wait(self) -> None:
        for site in SITES:
            self.agent(site).type(f"y data/{site}")
            self.agent(site).shows("Column that identifies a person:")
            self.agent(site).type("one each")
        coordinator = self.find("fedtrain run")
        assert coordinator.ends(PATIENCE) == 0, coordinator.text
        for site in SITES:
            self.agent(site).shows("the final model is in")

    @property
    def transcript(self) -> str:
        return "".join(f"$ {command}\n{terminal.text}\n" for command, terminal in self.terminals)


@pytest.mark.release
@pytest.mark.processes
def test_two_hospitals_check_consent_audit_and_keep_the_model(tmp_path: Path) -> None:
    """Only the port differs from the page, and the tests' environment replaces `pip install`."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    typed = [command for command in commands(PAGE) if not command.startswith("pip ")]
    after_training = next(index for index, command in enumerate(typed) if "site log" in command)
    with contextlib.ExitStack() as stack:
        reader = Reader(tmp_path, stack)
        stack.callback(lambda: (tmp_path / "transcript.txt").write_text(reader.transcript))
        for command in typed[:after_training]:
            reader.type(command)
        reader.consent_and_wait()
        for command in typed[after_training:]:
            reader.type(command)
        for site in SITES:
            reader.agent(site).press_ctrl_c()
            assert reader.agent(site).ends() == 128 + signal.SIGINT
    folder = reader.folder
    assert [
        pid for out in (*SITES, "west") for pid in processes.find_marked(str(folder / out))
    ] == []

    status = yaml.safe_load((folder / "west" / "status.yaml").read_text())
    assert (status["phase"], status["progress"]) == ("Succeeded", "60/60")
    assert 0 < float(status["epsilon"].partition("/")[0]) <= 3
    assert not status.get("metrics"), "with a budget, the hospitals keep their scores"
    for number in (1, 60):
        record = yaml.safe_load((folder / f"west/rounds/triage-{number:05d}.yaml").read_text())
        assert [task["state"] for task in record["status"]["openings"]] == ["Reported"] * 2

    for site in SITES:
        (card,) = (folder / site / "results").glob("triage-????????/README.md")
        assert status["globalModel"]["digest"].partition("+")[0] in card.read_text()
    # The untrained model gets 0.57, and north alone 0.68; the noise moves this by about 0.015.
    assert float(re.search(r"accuracy ([\d.]+)", reader.find("fedtrain predict").text)[1]) > 0.65

    printed = generalize(reader.transcript)
    assert [line for line in read_output() if generalize(line) not in printed] == []


def read_output() -> list[str]:
    """The pieces of output that the page shows, between the `...` of what it leaves out."""
    texts = [text for language in ("console", "text") for _, text in blocks(PAGE, language)]
    lines = [line for text in texts for line in text.splitlines() if not line.startswith("$ ")]
    return [piece for line in lines for piece in line.split("...") if piece.strip()]


def generalize(text: str) -> str:
    """The text without what differs between runs: numbers, digests, units and line breaks."""
    text = re.sub(r"\b[0-9a-f]{4,}\b|[0-9]+", "#", text)
    text = re.sub(r"#([-.,:]#)*(\s(min\s#\ss|[KMG]iB|[kMG]bit/s|min|ms|s)\b)?", "#", text)
    return " ".join(text.split())
