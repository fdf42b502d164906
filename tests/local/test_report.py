"""Opens the report of a finished run in a real browser."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

import pytest
from playwright.sync_api import Page

from fedoperator.report.pages import page as report_page
from tests.support import browser, reports
from tests.support.browser import Reader, Scheme
from tests.support.tiers import crossed, for_release

pytestmark = pytest.mark.processes
ROOT = Path(__file__).parents[2]


def report(*words: str, **environment: str) -> subprocess.CompletedProcess[bytes]:
    paths = os.pathsep.join(str(ROOT / name) for name in ("operator", "trainer"))
    return subprocess.run(
        [sys.executable, "-m", "fedoperator.cli", "report", *words],
        env=os.environ | {"PYTHONPATH": paths} | environment,
        capture_output=True,
        timeout=120,
    )


@pytest.fixture(scope="module")
def lived(
    a_federation: Callable[[Path], Any],
    three: Callable[..., dict[str, list[str]]],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Any]:
    """The report of a run with three rounds and three participants. One participant fails in the
    second round."""
    made = a_federation(tmp_path_factory.mktemp("reported"))
    names = three() | {"c": ["--part", "2", "--raise-in", "2"]}
    spec = {"quorum": {"minimum": 2}, "evaluation": {"by": "a"}, "pods": "Resident"}
    made.of(names, rounds=3, retries=1, **spec)
    result = made.run()
    assert result.returncode == 0, result.stderr
    written = report(str(made.out), "-o", str(made.folder / "linear.html"))
    assert (written.returncode, written.stderr) == (0, b"")
    yield made
    made.close()


def cells(page: Page, table: str) -> list[list[str]]:
    """The cells of a table's body, with exact numbers in place of shortened numbers."""
    read = """rows => rows.map(row => [...row.children].map(
        cell => cell.querySelector("data")?.value ?? cell.textContent))"""
    found = page.locator(f"#{table} tbody tr").evaluate_all(read)
    return cast(list[list[str]], found)


def unfold(page: Page) -> None:
    """Open all details with the keyboard, and wait until the last of their plots is drawn."""
    for summary in page.locator("#details > details > summary").all():
        if summary.evaluate("node => !node.parentElement.open"):
            summary.press("Enter")
    page.locator("#contributions .plot svg").wait_for()


@pytest.mark.parametrize(("width", "scheme"), crossed([360, 1600], ["light", "dark"]))
def test_a_reader_finds_the_figures_of_the_status_and_chooses_rounds(
    reader: Reader, lived: Any, width: int, scheme: Scheme
) -> None:
    status, records = lived.status, lived.records
    url = (lived.folder / "linear.html").as_uri()
    with reader.reading(url, width=width, scheme=scheme) as page:
        assert page.locator("h1").inner_text() == "linear in out"
        assert page.locator(".lede strong").inner_text() == status["phase"] == "Succeeded"
        unfold(page)
        assert page.locator("#model code").first.inner_text() == status["globalModel"]["digest"]
        loss = page.locator("#how-good data").first.get_attribute("value")
        assert loss is not None
        assert float(loss) == status["metrics"]["loss"]
        assert browser.overflow(page) <= 0

        page.locator("figure[data-curve=model-loss] summary").click()
        assert page.locator("#table-model-loss").is_visible()
        found = [float(row[1]) for row in cells(page, "table-model-loss")]
        assert found == [r["status"]["metrics"]["loss"] for r in records[1:]]
        lineage = [row[1] for row in cells(page, "table-lineage")]
        assert lineage == [r["status"]["globalModel"]["digest"] for r in records]

        page.select_option("#chosen", "2")
        assert "2 of 3 accepted" in page.locator("#round-summary").inner_text()
        by_name = {row[0]: row for row in cells(page, "table-round")}
        second = {p["name"]: p for p in records[2]["status"]["participants"]}
        assert by_name["c"][1:3] == ["Failed", "ScriptFailed"]
        assert "no luck in round 2" in "".join(by_name["c"])
        for name in ("a", "b"):
            row = [float(text) for text in by_name[name][3:7]]
            expected = [second[name][key] for key in ("attempt", "samples", "weight", "seconds")]
            assert row == expected
            assert second[name]["digest"] in by_name[name]
        page.locator("#later").click()
        assert page.locator("#table-round caption").inner_text() == "Contributions to round 3"
        assert page.locator("#later").is_disabled()

        dropped = cells(page, "table-dropped")
        assert dropped[0][:5] == ["c", "failed", "2", "1", "ScriptFailed"]
        strip = page.locator("[data-strip='2'] svg")
        assert strip.get_attribute("aria-label") == "c: 2 accepted, 1 failed"
        page.locator("input[value=clock]").check()
        assert page.locator("#timing svg path.Training").count() == 1
        assert browser.overflow(page) <= 0
    assert reader.complaints == []


@for_release
def test_pointer_and_keys_tell_exact_figures(reader: Reader, lived: Any) -> None:
    losses = [r["status"]["metrics"]["loss"] for r in lived.records[1:]]
    with reader.reading((lived.folder / "linear.html").as_uri()) as page:
        page.emulate_media(reduced_motion="reduce")
        unfold(page)
        plot = page.locator("figure[data-curve=model-loss] .plot svg")
        plot.focus()
        page.keyboard.press("ArrowLeft")
        told = page.locator("#tip").inner_text()
        assert told.startswith(f"round 2\nshared model: {losses[1]}")
        assert page.locator("#chosen").input_value() == "2"
        page.keyboard.press("Escape")
        assert page.locator("#tip").is_hidden()
        plot.hover(position={"x": 70, "y": 100})
        assert f"shared model: {losses[0]}" in page.locator("#tip").inner_text()
        plot.click(position={"x": 70, "y": 100})
        assert page.locator("#chosen").input_value() == "1"
    assert reader.complaints == []


@for_release
def test_light_and_dark_follow_the_system_until_a_reader_chooses(
    reader: Reader, lived: Any
) -> None:
    paper = "getComputedStyle(document.body).backgroundColor"
    url = (lived.folder / "linear.html").as_uri()
    with reader.reading(url, scheme="dark") as page:
        dark = page.evaluate(paper)
        page.locator("#theme").click()
        assert page.locator("#theme").inner_text() == "Theme: light"
        light = page.evaluate(paper)
        page.reload()
        assert page.evaluate(paper) == light != dark
    with reader.reading(url, scheme="light") as page:
        assert page.evaluate(paper) == light
    assert reader.complaints == []


@for_release
def test_folded_plots_are_drawn_for_the_printer(reader: Reader, lived: Any) -> None:
    count = """() => addEventListener("beforeprint", () => {
        window.printed = [...document.querySelectorAll(".plot")].map(
            plot => plot.querySelector("svg")?.checkVisibility() ?? false);
    })"""
    with reader.reading((lived.folder / "linear.html").as_uri()) as page:
        assert not page.locator("#timing").is_visible()
        page.evaluate(count)
        page.pdf()
        assert page.evaluate("printed") == [True] * page.locator(".plot").count()
        assert not page.locator("#timing").is_visible()
    assert reader.complaints == []


def test_hostile_texts_are_read_and_never_run(reader: Reader, tmp_path: Path) -> None:
    text = (
        "</script><script>document.title='run'</script><img src=x onerror=\"document.title='run'\">"
    )
    record = reports.a_round(
        1,
        reports.failed(text, reason=text, message=text),
        reports.accepted("north", metrics={text: 1.0}, digest=text),
        metrics={text: 2.0},
    )
    training = reports.a_training(name=text, phase="Blocked", reason=text, message=text)
    path = tmp_path / "hostile.html"
    path.write_text(report_page.render(training, [record]))
    with reader.reading(path.as_uri(), width=360) as page:
        unfold(page)
        assert page.title().startswith("</script>")
        assert page.locator("h1").inner_text() == text
        assert cells(page, "table-round")[0][0] == text
        assert page.locator("img").count() == 0
        page.locator("#contributions .plot svg").hover(position={"x": 40, "y": 30})
        assert page.locator("#tip").inner_text().startswith(text)
        assert browser.overflow(page) <= 0
    assert reader.complaints == []


@for_release
def test_metrics_may_have_any_name_and_any_size(reader: Reader, tmp_path: Path) -> None:
    """Metrics may have the names of JavaScript's properties, and values that no plot can show."""
    extremes = {"constructor": 1.5, "toString": 1e300, "__proto__": 1.0}
    others = {"toString": -1e300, "__proto__": 1.0000000000000002}
    north, south = (
        reports.accepted("north", metrics=extremes),
        reports.accepted("south", metrics=others),
    )
    path = tmp_path / "page.html"
    path.write_text(report_page.render(reports.a_training(), [reports.a_round(1, north, south)]))
    with reader.reading(path.as_uri()) as page:
        unfold(page)
        assert page.locator("[data-curve] .plot svg").count() == 3
        heads = page.locator("#table-round thead th").all_inner_texts()
        rows = {row[0]: row for row in cells(page, "table-round")}
        for name in extremes:
            column = heads.index(f"{name}, training")
            shown = [rows[who][column] for who in ("north", "south")]
            expected = [extremes.get(name), others.get(name)]
            assert [float(text) if text else None for text in shown] == expected
    assert reader.complaints == []


def test_a_metric_of_every_other_round_is_drawn_as_a_line(reader: Reader, tmp_path: Path) -> None:
    metrics = [{"loss": 1 / n} if n % 2 == 0 else {} for n in range(1, 6)]
    records = [
        reports.a_round(n, reports.accepted("north", metrics=m), metrics=m)
        for n, m in enumerate(metrics, 1)
    ]
    path = tmp_path / "page.html"
    path.write_text(report_page.render(reports.a_training(), records))
    with reader.reading(path.as_uri()) as page:
        plot = page.locator("figure[data-curve=model-loss] .plot")
        assert (plot.locator(".centre").get_attribute("d") or "").count("L") == 1
        training = page.locator("figure[data-curve=training-loss] .plot")
        assert (training.locator(".line.gap").get_attribute("d") or "").count("L") == 1
    assert reader.complaints == []


@pytest.mark.release
def test_a_page_that_complains_or_asks_outside_is_noticed(reader: Reader, tmp_path: Path) -> None:
    path = tmp_path / "bad.html"
    path.write_text(
        "<script>console.error('no'); fetch('http://127.0.0.1:9/x').catch(() => 0)</script>"
    )
    with reader.reading(path.as_uri()) as page:
        page.wait_for_load_state("networkidle")
    heard, reader.complaints = reader.complaints, []
    assert "error: no" in heard
    assert "asked for http://127.0.0.1:9/x" in heard


@pytest.mark.release
def test_the_same_run_gives_the_same_bytes_in_every_process(lived: Any) -> None:
    first, second = (report(str(lived.out), "-o", "-", PYTHONHASHSEED=seed) for seed in "12")
    assert first.returncode == second.returncode == 0
    assert first.stdout == second.stdout == (lived.folder / "linear.html").read_bytes()


@pytest.mark.release
def test_a_path_that_cannot_be_written_or_read_gives_a_clear_error(
    lived: Any, tmp_path: Path
) -> None:
    unwritable = report(str(lived.out), "-o", str(tmp_path / "no" / "x.html"))
    assert unwritable.returncode == 1
    assert unwritable.stderr.decode().endswith("with -o, or - for standard output\n")
    missing = report(str(tmp_path))
    assert missing.returncode == 1
    assert missing.stderr.decode().count("\n") == 1
    assert "Traceback" not in missing.stderr.decode()
