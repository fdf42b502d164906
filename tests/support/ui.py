"""Runs `fedtrain ui` in a subprocess, and uses its pages with nothing but a keyboard."""

import contextlib
import http.client
import os
import re
import signal
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from playwright.sync_api import Dialog, Locator, Page, expect

from benchmarks.harness.coordinator import PATHS, until
from tests.support.browser import SECONDS

expect.set_options(timeout=SECONDS * 1000)

TYPED_NAME = "Head of research"


@dataclass(frozen=True)
class Answer:
    status: int
    text: str
    headers: Mapping[str, str]


@dataclass(frozen=True)
class Ui:
    """A running server, and the file with all that it has printed."""

    process: subprocess.Popen[bytes]
    link: str
    output: Path

    @property
    def token(self) -> str:
        return urlsplit(self.link).path.strip("/")

    @property
    def origin(self) -> str:
        return self.link.removesuffix(f"/{self.token}/")

    def ask(
        self,
        method: str,
        path: str,
        form: Mapping[str, str] | None = None,
        trust: ssl.SSLContext | None = None,
        **headers: str | None,
    ) -> Answer:
        """Send a request as the page would, except for `headers`, of which None leaves one out.
        `{token}` in the path stands for the token."""
        address = urlsplit(self.link).netloc
        sent = {"Host": address, "Origin": None if form is None else self.origin, **headers}
        connection = (
            http.client.HTTPSConnection(address, timeout=SECONDS, context=trust)
            if trust
            else http.client.HTTPConnection(address, timeout=SECONDS)
        )
        with contextlib.closing(connection):
            connection.request(
                method,
                path.replace("{token}", self.token),
                None if form is None else urlencode(form),
                {name: value for name, value in sent.items() if value is not None},
            )
            response = connection.getresponse()
            return Answer(response.status, response.read().decode(), dict(response.getheaders()))

    def stop(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(SECONDS)


@contextlib.contextmanager
def serving(*arguments: str) -> Iterator[Ui]:
    """Run `fedtrain ui` with these arguments. It must not print a traceback of its own."""
    with tempfile.NamedTemporaryFile() as file:
        process = subprocess.Popen(
            [sys.executable, "-m", "fedoperator.cli", "ui", *arguments],
            env={**os.environ, "PYTHONPATH": PATHS},
            stdout=file,
            stderr=file,
        )
        output = Path(file.name)

        def find_link() -> re.Match[str] | None:
            assert process.poll() is None, output.read_text()
            return re.search(r"https?://\S+/(?=\n)", output.read_text())

        try:
            until(find_link, SECONDS)
            ui = Ui(process, find_link()[0], output)
            yield ui
            assert ui.stop() == 0
            assert "fedoperator/" not in output.read_text()
        finally:
            process.kill()
            process.wait()
            print(output.read_text())


def tab_to(target: Locator) -> None:
    """Press Tab until `target` has the focus, which must then be visible."""
    expect(target).to_be_visible()
    for _ in range(150):
        if target.evaluate("element => element.matches(':focus-visible')"):
            return
        target.page.keyboard.press("Tab")
    raise AssertionError(f"the keyboard does not reach {target}")


def type_into(field: Locator, text: str) -> None:
    tab_to(field)
    field.page.keyboard.press("ControlOrMeta+a")
    field.page.keyboard.type(text)


def press(area: Locator | Page, title: str) -> None:
    """Press the button `title`, and give `TYPED_NAME` or a yes if the page asks for either."""

    def answer(dialog: Dialog) -> None:
        dialog.accept(TYPED_NAME)

    button = area.get_by_role("button", name=title, exact=True)
    tab_to(button)
    button.page.on("dialog", answer)
    button.page.keyboard.press("Enter")  # it returns once the dialogs are closed
    button.page.remove_listener("dialog", answer)


def by_id(page: Page, key: str) -> Locator:
    """The element with an id that has dots, such as that of a consent."""
    return page.locator(f'[id="{key}"]')
