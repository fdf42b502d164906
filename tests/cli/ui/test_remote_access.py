"""A browser uses both pages through TLS and through a forwarded port."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Page, expect

from benchmarks.harness.certificates import a_certificate
from benchmarks.harness.relay import Relay
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from tests.support.browser import Reader
from tests.support.reports import a_round, a_training, accepted
from tests.support.sites.consent_answers import NAME
from tests.support.sites.offers import NOW, an_offer
from tests.support.ui import press, serving

pytestmark = [pytest.mark.processes, pytest.mark.release]

each_route = pytest.mark.parametrize("route", ["tls", "forwarded port"])


@contextlib.contextmanager
def opening(reader: Reader, folder: Path, route: str) -> Iterator[Page]:
    if route == "tls":
        certificate, key = a_certificate(folder.parent, "127.0.0.1")
        with (
            serving(str(folder), f"--tls-cert={certificate}", f"--tls-key={key}") as ui,
            reader.reading(ui.link, is_self_signed=True) as page,
        ):
            assert page.url.startswith("https://")
            yield page
    else:
        with (
            serving(str(folder)) as ui,
            Relay(urlsplit(ui.link).port) as relay,
            reader.reading(f"http://127.0.0.1:{relay.port}/{ui.token}/") as page,
        ):
            yield page
            assert urlsplit(page.url).port == relay.port
    assert reader.complaints == []


@each_route
def test_the_owner_refuses_a_request(tmp_path, reader, route):
    consents = FileConsentStore(tmp_path / "site" / "consents")
    consents.check(an_offer(), NOW)
    with opening(reader, tmp_path / "site", route) as page:
        press(page, "Refuse")
        expect(page.get_by_text("refused or withdrawn from (1)")).to_be_visible()
    assert consents.read(NAME).is_refused


@each_route
def test_the_coordinator_sees_new_rounds_on_an_axis_that_ends_at_1(tmp_path, reader, route):
    folder, training = RunDir(tmp_path / "run"), a_training()
    folder.rounds.mkdir(parents=True)
    folder.write_training(training)
    with opening(reader, folder.root, route) as page:
        for number, score in enumerate((0.2, 1.0), 1):
            record = a_round(number, accepted("north"), metrics={"accuracy": score})
            folder.write_round(record, training)
        dots = page.locator("#plot-model-accuracy circle.dot")
        expect(dots).to_have_count(2)
        expect(dots.last).to_have_attribute("cy", re.compile(r"^8(\.0*)?$"))  # the top of the plot
