"""The commands of docs/tutorial/sites.md, and its steps in the browser, do what the page says."""

import contextlib
import re
import signal
from pathlib import Path

import pytest
import yaml
from playwright.sync_api import expect

from devcluster.ports import free_ports
from fedoperator.runtime import processes
from tests.support.docs import DOCS, ROOT, blocks, commands
from tests.support.sites import owners
from tests.support.sites.owners import LONG, PATIENCE
from tests.support.sites.terminals import Terminal
from tests.support.ui import by_id, press, type_into

PAGE = DOCS / "tutorial" / "sites.md"
SECOND_ROUNDS = 3


class Reader:
    """Types the page's commands, and opens the link that each agent prints."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack, browser) -> None:
        self.folder, self._stack, self._browser = folder, stack, browser
        self._port = str(free_ports(1)[0])
        self.terminals: list[tuple[str, Terminal]] = []
        self.pages = {}

    def type(self, *commands: str) -> None:
        for command in commands:
            if command.startswith("cd "):
                self.folder /= command.removeprefix("cd ")
                continue
            typed = command.replace("8443", self._port)
            if short := re.search(r"(fedtrain1\.(\w+))\.\.\.", command):
                whole = re.search(rf"{short[1]}\S+", self.find("site invite").text)[0]
                typed = typed.replace(short[0], whole)
            terminal = self._stack.enter_context(Terminal(typed, self.folder))
            self.terminals.append((command, terminal))
            if short:
                page = self._browser.reading(owners.read_link(terminal), width=1280)
                self.pages[short[2]] = self._stack.enter_context(page)
            elif command.startswith("fedtrain run"):
                terminal.shows("to join")
            else:
                assert terminal.ends(PATIENCE) == 0, terminal.text

    def shorten(self, rounds: int) -> None:
        manifest = self.folder / "federation.yaml"
        text, count = re.subn(r"(?m)^  rounds: 60\b", f"  rounds: {rounds}", manifest.read_text())
        assert count == 1
        manifest.write_text(text)

    def find(self, words: str) -> Terminal:
        return next(one for command, one in reversed(self.terminals) if words in command)

    def list_requests(self, training: str):
        return {
            site: by_id(page, f"request-{training}.{site}") for site, page in self.pages.items()
        }

    def stop(self, site: str) -> None:
        self.pages.pop(site).close()
        agent = self.find(f"fedtrain1.{site}")
        agent.press_ctrl_c()
        assert agent.ends() == 128 + signal.SIGINT

    def wait_for_models(self, out: str, rounds: int, *folders: str) -> None:
        coordinator = self.find("fedtrain run")
        assert coordinator.ends(PATIENCE) == 0, coordinator.text
        status = yaml.safe_load((self.folder / out / "status.yaml").read_text())
        assert (status["phase"], status["progress"]) == ("Succeeded", f"{rounds}/{rounds}")
        assert 0 < float(status["epsilon"].partition("/")[0]) <= 3
        assert not status.get("metrics"), "with a budget, the hospitals keep their scores"
        (last,) = (self.folder / out / "rounds").glob(f"*-{rounds:05d}.yaml")
        openings = yaml.safe_load(last.read_text())["status"]["openings"]
        assert [task["state"] for task in openings] == ["Reported"] * 2
        digest = status["globalModel"]["digest"].partition("+")[0]
        for folder in folders:
            cards = (self.folder / folder / "results").glob("*/README.md")
            assert any(digest in card.read_text() for card in cards)

    @property
    def transcript(self) -> str:
        return "".join(f"$ {command}\n{terminal.text}\n" for command, terminal in self.terminals)


@pytest.mark.release
@pytest.mark.processes
def test_three_sites_take_five_commands_and_a_fourth_with_a_new_key_four(tmp_path, reader) -> None:
    """The port and the second training's length differ from the page, and the tests' environment
    replaces `pip install`."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    typed = [command for command in commands(PAGE) if not command.startswith("pip ")]
    start, again = (index for index, command in enumerate(typed) if "site invite" in command)
    (*first, predict), second = typed[start:again], typed[again:]
    assert (len(first), len(second)) == (5, 4)
    with contextlib.ExitStack() as stack:
        user = Reader(tmp_path, stack, reader)
        stack.callback(lambda: (tmp_path / "transcript.txt").write_text(user.transcript))
        user.type(*typed[:start], *first)
        owners.hold_call(requests := user.list_requests("triage"))
        for site, request in requests.items():
            owners.choose_data(request, data=f"data/{site}")
            owners.run_trial(request)
        for request in requests.values():
            owners.allow(request, limit=3)
        user.wait_for_models("first", 60, "north", "south", "west")
        expect(user.pages["north"].locator("#results")).to_contain_text("alone")
        user.type(predict)

        user.stop("west")
        user.type(second[0])
        user.shorten(SECOND_ROUNDS)
        user.type(*second[1:])
        requests = user.list_requests("triage-2")
        expect(requests["north"]).to_contain_text("New participants: east", timeout=LONG)
        expect(requests["north"]).to_contain_text("Other keys for west")
        owners.hold_call(requests)
        for site, request in requests.items():
            if site in ("east", "west"):
                owners.choose_data(request, data=f"data/{site}")
            if site == "west":  # its old folder still has a limit for the same data
                request.get_by_label("Allow it although the other site will not count it").check()
                limit = request.get_by_label("privacy limit")
                type_into(limit.and_(request.locator(":not([type=checkbox])")), "5")
                press(request, "Allow")
            else:
                owners.allow(request, limit=5)
        expect(requests["west"]).to_contain_text("Account for an earlier training", timeout=LONG)
        press(requests["west"], "Count it")
        user.wait_for_models("second", SECOND_ROUNDS, "north", "south", "east", "west-new")
        for site in requests:
            user.stop(site)
    assert processes.find_marked(str(user.folder)) == []
    # The untrained model gets 0.57, and north alone 0.68; the noise moves this by about 0.015.
    assert float(re.search(r"accuracy ([\d.]+)", user.find("fedtrain predict").text)[1]) > 0.65

    printed = generalize(user.transcript)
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
