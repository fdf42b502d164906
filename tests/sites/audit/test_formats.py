"""Text from a coordinator or a script stays text in the log, the table and the CSV."""

import csv
import io
import json
import random
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import receipt_of
from fedoperator.sites.agent.outgoing_files import Output
from fedoperator.sites.records.audit import formats, log, sentences, uploads
from tests.support.sites.audit_logs import Site, site_log
from tests.support.sites.offers import NOW, an_offer

TEXTS = [
    '=HYPERLINK("http://x.invalid")',
    "+1+1",
    "-1+1",
    "@SUM(A1)",
    "\t=1+1",
    "\r=1+1",
    "a\n=1+1",
    "a;=1+1",
    'a;"=1+1',
    'a",=1+1',
    "\x1b[2J\x1b]0;title\x07\x9b\u202e\ud800",
]


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for text in TEXTS:
        metrics = {text: -0.5, "nan": float("nan"), "huge": 10**400}
        fields = {"training": text, "digest": text, "reason": text, "metrics": metrics}
        log.append(tmp_path, "result", fields | {"round": 2, "epsilon": 1.5})
    return tmp_path


@pytest.mark.parametrize("delimiter", ",;")
def test_no_cell_of_the_csv_is_a_formula(root: Path, delimiter: str, capsys) -> None:
    assert site_log(root, "--csv") == 0
    rows = list(csv.reader(io.StringIO(capsys.readouterr().out), delimiter=delimiter))
    assert len(rows) == 1 + len(TEXTS)
    assert [cell for row in rows for cell in row if cell.lstrip().startswith(tuple("=+-@"))] == []


@pytest.mark.parametrize("delimiter", ",;")
def test_the_sheet_has_no_formula_no_json_and_no_message(root: Path, delimiter: str) -> None:
    log.append(root, "evaluation failed", {"role": "evaluate", "error": "Ada has gout"})
    formats.write_sheet(log.read_entries(root), file := io.StringIO())
    rows = list(csv.reader(io.StringIO(file.getvalue()), delimiter=delimiter))
    assert len(rows) == 2 + len(TEXTS)
    assert [cell for row in rows for cell in row if cell.lstrip().startswith(tuple("=+-@"))] == []
    assert "{" not in file.getvalue()
    assert "Ada" not in file.getvalue()


def test_an_entry_with_values_of_any_type_is_put_into_one_line() -> None:
    draw, values = random.Random(0).choice, [None, -1, 10**400, 1e308, [[]], {"a": {}}, *TEXTS[-2:]]
    names = ("bytes", "samples", "epsilon", "metrics", "allow", "changed", "exemptions", "holders")
    names += ("uid", "round", "attempt", "protection", "reason", "ledger", "outcome", "budget")
    entries = [
        {name: draw(values) for name in names} | {"event": event, "role": role}
        for event in (*sentences._SENTENCES, "new")
        for role in ("Train", "Open", "Init", "Evaluate", [])
        for _ in range(10)
    ]
    assert all(sentences.describe(entry).isprintable() for entry in entries)
    totals = uploads.Totals()
    for number, entry in enumerate(entries):
        totals.add(entry | {"receipt": number})
    assert sum(one.kinds.total() for one in totals.trainings.values()) == len(entries)


def test_the_csv_keeps_the_values(root: Path, capsys) -> None:
    site_log(root, "--csv")
    row = next(csv.DictReader(io.StringIO(capsys.readouterr().out)))
    assert (row["training"], row["round"], row["epsilon"]) == (f"'{TEXTS[0]}", "2", "1.5")
    assert json.loads(row["metrics"]) == {TEXTS[0]: -0.5, "nan": "nan", "huge": 10**400}


@pytest.mark.parametrize("options", [(), ("--csv",)])
def test_nothing_controls_the_terminal(root: Path, options: tuple[str, ...], capsys) -> None:
    assert site_log(root, *options) == 0
    for text, heads in ((capsys.readouterr().out, 1), ((root / "audit/log.jsonl").read_text(), 0)):
        assert text.count("\n") == heads + len(TEXTS)
        assert text.replace("\n", "").isprintable()


def test_another_folder_is_not_taken_for_an_empty_log(tmp_path: Path, capsys) -> None:
    assert site_log(tmp_path, "--verify") == 1
    assert "not the folder of a site's agent" in capsys.readouterr().err


def test_a_result_is_shown_as_its_receipt_leaves(tmp_path: Path, capsys) -> None:
    site, offer, metric = Site(tmp_path), an_offer(), "\x1b[2Jloss"
    site.consents.check(offer, NOW)
    site.consents.allow(offer)
    receipt = receipt_of(offer, 6, epsilon=2.5, metrics={metric: 0.25, "kept-back": 1})
    (tmp_path / "receipt.json").write_text(receipt)
    (tmp_path / "update.safetensors").write_text("update")
    output = Output.read(tmp_path, tmp_path, offer, [metric])
    consent = site.consents.read("digits.hospital-a")
    assert site.recorder.record_upload(offer, consent, output) is None
    assert site_log(tmp_path) == 0
    row = capsys.readouterr().out.splitlines()[-1]
    assert row.endswith("Train, epsilon 2.500, samples 10, \\x1b[2Jloss 0.25")


@pytest.mark.promise
@pytest.mark.parametrize(("event", "shown"), [("result", "2.288"), ("limit set", "2.28721")])
def test_the_table_never_rounds_epsilon_down(event: str, shown: str) -> None:
    entry = {"number": 1, "time": "", "event": event, "epsilon": 2.28721}
    assert formats.build_row(entry)[-1].split(", ")[0] == f"epsilon {shown}"
