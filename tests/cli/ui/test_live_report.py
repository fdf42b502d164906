"""The coordinator's live page draws new rounds, and keeps what the reader has chosen."""

from pathlib import Path

import pytest
from playwright.sync_api import expect

from fedoperator.runtime.run_directory import RunDir
from tests.support.browser import Reader
from tests.support.reports import a_round, a_training, accepted
from tests.support.ui import serving

pytestmark = [pytest.mark.processes, pytest.mark.release]


def test_plots_appear_and_grow_without_a_reload(tmp_path: Path, reader: Reader) -> None:
    folder, training = RunDir(tmp_path), a_training()
    folder.rounds.mkdir()
    folder.write_training(training)

    def publish(number: int) -> None:
        folder.write_round(a_round(number, accepted("north"), metrics={"f1": number}), training)

    with serving(f"--out={tmp_path}") as ui, reader.reading(ui.link) as page:
        dots = page.locator("#plot-model-f1 circle.dot")
        assert dots.count() == 0
        publish(1)
        publish(2)
        expect(dots).to_have_count(2)
        page.locator("#round > summary").press("Enter")
        expect(page.locator("#chosen")).to_have_value("2")
        page.locator("#plot-model-f1 .plot svg").press("ArrowLeft")
        publish(3)
        expect(dots).to_have_count(3)
        expect(page.locator("#chosen option")).to_have_count(3)
        expect(page.locator("#table-round caption")).to_have_text("Contributions to round 1")
        expect(page.locator("#plot-model-f1 .plot svg")).to_be_focused()
    assert reader.complaints == []


def test_a_long_training_opens_without_its_folded_tables_and_then_gets_them(
    tmp_path: Path, reader: Reader
) -> None:
    folder, training = RunDir(tmp_path), a_training()
    folder.rounds.mkdir()
    folder.write_training(training)
    for number in range(1, 102):
        folder.write_round(a_round(number, accepted("north"), metrics={"f1": number}), training)

    with serving(f"--out={tmp_path}") as ui, reader.reading(ui.link) as page:
        first = page.reload().text()
        assert 'id="plot-model-f1"' in first
        assert 'id="table-model-f1"' not in first
        page.locator("#data-model-f1 > summary").press("Enter")
        expect(page.locator("#table-model-f1 tbody tr:visible")).to_have_count(101, timeout=60_000)
        expect(page.locator("#table-time tbody tr")).to_have_count(101)
        expect(page.get_by_text("Loading…")).to_have_count(0)
    assert reader.complaints == []
