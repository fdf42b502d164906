"""Fills in the forms of an owner's live page, as a browser would, and presses their buttons."""

from collections.abc import Sequence
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

from fedoperator.api import recipe
from fedoperator.cli.commands.ui.server import ANSWERS
from fedoperator.owner.actions import Actions
from fedoperator.owner.folder_site import FolderSite
from fedoperator.owner.state.reader import FolderReader
from fedoperator.protocol.offers import Offer
from fedoperator.report.html.forms import Live
from tests.support.sites.offers import an_offer
from tests.support.sites.owner_page import read_text
from tests.support.sites.privacy_limits import BUDGET


class _Forms(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.by_action: dict[str, dict[str, str]] = {}
        self._values: dict[str, str] = {}
        self._open = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = {name: value or "" for name, value in attrs}
        if tag == "form":
            self._values = {}
        elif tag in ("input", "select", "textarea") and "name" in given:
            self._open = given["name"]
            self._values[self._open] = "on" if "checked" in given else given.get("value", "")
        elif "selected" in given:
            self._values[self._open] = given["value"]
        elif "formaction" in given:
            self.by_action.setdefault(given["formaction"].rpartition("/")[2], self._values)

    def handle_data(self, data: str) -> None:
        if (self.get_starttag_text() or "").startswith("<textarea"):
            self._values[self._open] += data


class OwnerPage:
    """A newly started server for the agent's folder `root`, and a reader who has typed `author`."""

    def __init__(self, root: Path, author: str = "") -> None:
        self.author = author
        self.server = Actions(FolderSite(root), FolderReader(root))

    def render(self) -> str:
        return self.server.render(Live(root="/"))

    def read(self, section: str = "waiting") -> str:
        return read_text(self.render(), section)

    def find_form(self, action: str) -> dict[str, str]:
        (forms := _Forms()).feed(self.render())
        return forms.by_action.get(action, {})

    def press(self, action: str, **typed: object) -> str:
        values = self.find_form(action)
        edits = {name.replace("_", "-"): str(value) for name, value in typed.items()}
        assert values, f"the page has no button for {action}"
        assert edits.keys() <= values.keys()
        return ANSWERS[action](self.server, values | edits | {"author": self.author})


def a_ticket_recipe(
    labels: Sequence[str] = ("cards", "loans"), hold_out: float | None = None, **task: Any
) -> Offer:
    columns = {"text": "Message", "label": "Queue", "patient": "customer_no"}
    data = {"files": ["train.*"], "testFiles": ["test.*"], "columns": columns, "holdOut": hold_out}
    spec = recipe.Recipe(name="TextClassification", data=data, labels=list(labels))
    command, args = recipe.build_command(spec.name), spec.build_arguments(None, lora=False)
    return an_offer({"budget": BUDGET, **task}, command=command, args=args)


def write_tickets(folder: Path, header: str = "Message,Queue,customer_no") -> Path:
    folder.mkdir(exist_ok=True)
    rows = "".join(f"My card is lost,cards,{17 + number}\n" for number in range(120))
    for name in ("train.csv", "test.csv"):
        (folder / name).write_text(f"{header}\n{rows}")
    return folder
