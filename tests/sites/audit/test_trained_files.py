"""The audit log says which files a recipe has trained on, and the gateway hears nothing of them."""

import contextlib
import csv
import functools
import io
import json
import os
import signal

import pytest
from blake3 import blake3

from benchmarks.harness import coordinator as harness
from benchmarks.harness.coordinator import until
from fedoperator.api import recipe
from fedoperator.owner.state.audit import describe_line
from fedoperator.sites.agent.ledger.copies import LedgerCopies
from fedoperator.sites.agent.task_notes import TaskNotes
from fedoperator.sites.records.audit import formats, trained_files
from fedoperator.sites.records.ledger import task_records
from fedtrain.contract import (
    MAX_LISTED_FILES,
    TRAINED_FILES_LIMIT,
    TRAINED_FILES_NOTE,
    DataFile,
    ModelRef,
    ParticipantTask,
    Role,
    TrainedFiles,
)
from tests.support.sites.agent import agent, over
from tests.support.sites.audit_logs import read_entries, site_log
from tests.support.sites.http_proxy import http_proxy
from tests.support.sites.ledger_site import site
from tests.support.sites.privacy_limits import BUDGET

__all__ = ["agent", "site"]  # fixtures

DIGEST = f"blake3:{'ab' * 16}"
FILE = {"name": "a.csv", "size": 7, "digest": DIGEST}
NOTE = {"listed": [FILE], "count": 1, "size": 7, "digest": DIGEST}


def a_note(*names):
    files = [DataFile(name=name, size=7, digest=DIGEST) for name in names]
    return TrainedFiles.from_files(files).to_json()


def end_task(site, note, **task):
    """A task leaves the note and dies with its agent. Returns the log's entries about files."""
    (site.copy(site.start(**task)) / TRAINED_FILES_NOTE).write_text(note)
    notes = TaskNotes(site.root, None, site.said.append)
    site.copies = LedgerCopies(site.folder, notes.collect, site.said.append)
    site.end_tasks()
    return read_entries(site.root, trained_files.EVENT)


@pytest.mark.parametrize("budget", [None, BUDGET], ids=["open", "private"])
def test_files_are_listed_again_only_after_a_change(site, budget):
    for number, name in [(1, "a"), (2, "a"), (2, "a"), (3, "a"), (4, "b"), (5, "b")]:
        entries = end_task(site, a_note(name), round=number, budget=budget)
    assert [entry["round"] for entry in entries] == [1, 2, 3, 4, 5]
    first, second = (entry["number"] for entry in entries if "dataFiles" in entry)
    assert [entry.get("listedIn") for entry in entries] == [None, first, first, None, second]
    assert entries[3]["dataFiles"] == [FILE | {"name": "b"}]
    assert site_log(site.root, "--verify") == 0


def test_files_count_as_unchanged_only_with_the_same_images(site, capsys):
    digests = [f"sha256:{digit * 64}" for digit in "112"]
    end_task(site, json.dumps(NOTE), round=1)  # as a trainer of 0.6.0 writes it
    for number, digest in enumerate(digests, 2):
        entries = end_task(site, json.dumps(NOTE | {"images": digest}), round=number)
    assert [entry.get("imagesDigest") for entry in entries] == [None, *digests]
    assert ["unchanged" in describe_line(e).text for e in entries] == [False, False, True, False]
    assert site_log(site.root, "--verify") == site_log(site.root) == 0
    assert "images 222222222222," in capsys.readouterr().out


def test_very_many_long_names_are_cut_but_all_count(site):
    names = [f"{'🏥' * 300}{number}" for number in range(MAX_LISTED_FILES + 2)]
    (entry,) = end_task(site, a_note(*names))
    assert (entry["fileCount"], entry["fileBytes"]) == (len(names), 7 * len(names))
    assert len(entry["dataFiles"]) == MAX_LISTED_FILES
    assert entry["dataFiles"][17]["name"].endswith("🏥17")
    assert json.loads(a_note(*names[:-1], "other"))["digest"] != entry["digest"]


@pytest.mark.parametrize(
    "note",
    [
        "[",
        "[]",
        json.dumps(NOTE) + " " * TRAINED_FILES_LIMIT,
        json.dumps(NOTE | {"listed": [FILE] * (MAX_LISTED_FILES + 1), "count": 5000}),
        json.dumps(NOTE | {"listed": [FILE | {"name": "a" * 256}]}),
        json.dumps(NOTE | {"listed": [FILE | {"name": ["a"]}]}),
        json.dumps(NOTE | {"listed": [FILE | {"size": -1}]}),
        json.dumps(NOTE | {"digest": "a" * 100}),
        json.dumps(NOTE | {"images": "lovelace.png"}),
    ],
    ids=range(9),
)
def test_an_unusable_note_is_recorded_as_such(site, note):
    (entry,) = end_task(site, note)
    assert "error" in entry
    assert "dataFiles" not in entry
    assert "could not be read" in describe_line(entry).text


def test_a_name_stays_text_and_out_of_a_saved_page(site, capsys):
    (entry,) = end_task(site, a_note("Ada\x1b[2J\n;=1+1\udcff.csv"))
    assert site_log(site.root) == site_log(site.root, "--csv") == 0
    table, _, exported = capsys.readouterr().out.partition("number,")
    (row,) = csv.DictReader(io.StringIO(f"number,{exported}"))
    (quote,) = describe_line(entry, is_live=True).quotes
    for shown in (table.splitlines()[-1], row["details"], quote):
        assert "Ada" in shown
        assert shown.isprintable()
    assert ";=" not in row["details"]
    assert DIGEST in quote
    formats.write_sheet([entry], sheet := io.StringIO())
    assert "Ada" not in sheet.getvalue() + repr(describe_line(entry))


def has_begun(agent, work):
    record = task_records.read(agent.out, work.id)
    return record and (record.locate_copy(agent.out) / record.part / TRAINED_FILES_NOTE).exists()


@pytest.mark.promise
@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.parametrize("budget", [None, pytest.param(BUDGET, marks=pytest.mark.release)])
def test_each_round_of_a_resident_recipe_is_logged_and_no_file_is_sent(
    agent, tmp_path, monkeypatch, budget
):
    from tests.support.recipes.sft import a_model, a_tokenizer

    coordinator, source = agent.coordinator, agent.home / "source"
    a_model().save_pretrained(source)
    a_tokenizer().save_pretrained(source)
    base = coordinator.base({path.name: path.read_bytes() for path in source.iterdir()})
    (data := tmp_path / "data").mkdir()
    content = "\n".join(["prompt,completion", *["w17 w18,w19"] * 600, ""]).encode()
    (data / "lovelace.csv").write_bytes(content)
    digest = blake3(content).hexdigest(16)

    parameters = {"rounds": 3, "steps": 2, "batchSize": 8, "maxLength": 12, "learningRate": 0.01}
    fields = {"parameters": parameters, "adapters": {"aggregation": "FrozenA", "rank": 8}}
    fields |= {"budget": budget} if budget else {}
    monkeypatch.setattr(harness, "ParticipantTask", functools.partial(ParticipantTask, **fields))

    def offer(number, model):
        role = Role.TRAIN if number else Role.INIT
        args = ["--lora", "--files=*.csv", "--one-record-per-patient"]
        trainer = {"command": recipe.build_command("SFT"), "args": args, "resident": number > 0}
        return coordinator.offer("north", model, role=role, number=number, base=base, **trainer)

    def finish(work):
        assert over(agent, work).state == "Succeeded", agent.said
        coordinator.withdraw(work)

    with http_proxy(coordinator.listening.getsockname()[1]) as proxy:
        agent.url = proxy.url
        agent.start("--yes", "--resident=10m", DATA=str(data))
        finish(initial := offer(0, None))
        manifest = coordinator.root / initial.task.output / "manifest.json"
        model = ModelRef(
            path=initial.task.output, digest=json.loads(manifest.read_text())["digest"]
        )
        for number in (1, 2):
            finish(offer(number, model))
        parameters["steps"] = 2000
        last = offer(3, model)
        until(lambda: has_begun(agent, last), 60)
        assert task_records.find_resident_folder(agent.out, last.id)
        for pid in agent.processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        until(lambda: len(read_entries(agent.out, trained_files.EVENT)) == 3, 60)
        agent.stop()

    first, *later = read_entries(agent.out, trained_files.EVENT)
    listed = {"name": "lovelace.csv", "size": len(content), "digest": f"blake3:{digest}"}
    assert (first["round"], first["dataFiles"]) == (1, [listed])
    assert [(one["round"], one["listedIn"]) for one in later] == [
        (n, first["number"]) for n in (2, 3)
    ]
    assert [one["round"] for one in read_entries(agent.out, "result")] == [0, 1, 2]
    assert site_log(agent.out, "--verify") == 0
    sent = b"".join(f"{one.path}{one.headers}".encode() + one.body for one in proxy.passed)
    assert read_entries(agent.out, "result")[-1]["digest"].encode() in sent
    for secret in ("lovelace", digest[:12], first["digest"].partition(":")[2][:12]):
        assert secret.encode() not in sent
