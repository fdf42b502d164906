"""A training whose tiny model recites its records, at a site and at a hosted participant."""

import hashlib
import json
import random

import pytest
import transformers
import yaml
from blake3 import blake3

from benchmarks.harness.coordinator import until
from fedtrain.contract import (
    MEMORIZATION_CAVEAT,
    MEMORIZATION_METRICS,
    SAMPLE_FILE,
    Memorization,
    SampleSource,
)
from tests.support.recipes.notes import RECITING, write_notes
from tests.support.recipes.sft import SIZES, a_tokenizer
from tests.support.recipes.sites import Sites, write_training
from tests.support.sealing_commands import ended
from tests.support.sites import owner_page
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

DATA = {"files": ["train.jsonl"], "testFiles": ["test.jsonl"]}
SPEC = {"recipe": {"name": "SFT", "data": DATA, **RECITING}}
SPEC["evaluation"] = {"memorization": {"records": 30}}


@pytest.fixture
def notes(tmp_path):
    transformers.set_seed(0)
    config = transformers.LlamaConfig(**SIZES | {"hidden_size": 64, "intermediate_size": 128})
    transformers.LlamaForCausalLM(config).save_pretrained(tmp_path / "base")
    a_tokenizer().save_pretrained(tmp_path / "base")
    write_notes(tmp_path / "south")
    return write_notes(tmp_path / "data")


def run(folder, *words):
    code, said = ended(folder, *words)
    assert code == 0, said
    return said


def list_traces(text):
    """Pieces of a text, and the starts of its digests."""
    words = text.split()
    pieces = [" ".join(words[at : at + 6]) for at in range(len(words) - 5)]
    hashes = (blake3, hashlib.sha256, hashlib.sha1, hashlib.md5)
    return [*pieces, *(one(text.encode()).hexdigest()[:12] for one in hashes)]


@pytest.mark.promise
def test_the_owner_reads_the_passages_and_only_figures_leave(tmp_path, notes, request):
    sites = Sites(tmp_path)
    request.addfinalizer(sites.close)
    sites.start(("north",), hosted=("south",), rounds=1, optimizerState=None, **SPEC)
    asked = " ".join(sites.answer("--data=data", "--base=base").split())
    assert "Each evaluation also reads your training files" in asked
    assert all(name in asked for name in MEMORIZATION_METRICS)
    assert sites.started[0].wait(300) == 0
    until(lambda: list(tmp_path.glob("north/results/*/result.yaml")), 60)

    shown = run(tmp_path, "site", "passages", "--out=north")
    recited = [n for n, note in enumerate(notes, 1) if f"| {note['completion']}" in shown]
    assert len(recited) >= 25, shown
    assert f"train.jsonl, line {recited[0]}: " in shown
    page = owner_page.read_text(owner_page.write_file(tmp_path / "north"))
    assert "long passages counted in 30 of 30 sampled records" in page
    assert "30 of your 30 records" in page
    assert "30 of your 30 records" in shown
    (source,) = (tmp_path / "north/scratch").rglob(SAMPLE_FILE.format(1))
    assert SampleSource.from_json(source.read_text()).records == 30

    status = yaml.safe_load((tmp_path / "out/status.yaml").read_text())
    assert status["metrics"]["memorization_repeated"] == 60
    assert not status["score"].startswith("memorization")
    assert "long passages counted in 60 of 60" in (tmp_path / "out.log").read_text()
    assert "south: long passages counted in 30 of 30" in run(tmp_path, "describe", "out")
    run(tmp_path, "export", "out", "model")
    run(tmp_path, "report", "out", "-o", "report.html")
    assert "long passages counted in 60 of 60" in (tmp_path / "report.html").read_text()
    for card in (tmp_path / "model/README.md", *tmp_path.glob("north/results/*/README.md")):
        assert "of round 1, 2 participants looked for long repeated passages" in card.read_text()
        assert MEMORIZATION_CAVEAT in card.read_text()
        assert "memorization_" not in card.read_text()

    sites.close()  # A running agent removes files, such as that of its activity.
    # The coordinator's folder has the exchange volume, the status and the hosted pod's log.
    files = [path for name in ("out", "north", "model") for path in (tmp_path / name).rglob("*")]
    files += [tmp_path / name for name in ("out.log", "north.log", "report.html")]
    files = [path for path in files if path.is_file() and "scratch" not in path.parts]
    everything = b"\n".join([page.encode(), *(path.read_bytes() for path in files)])
    assert b"repeated passages stay at this participant" in everything
    traces = [trace for note in notes for trace in list_traces(note["completion"])]
    assert [trace for trace in traces if trace.encode() in everything] == []
    assert any(trace in shown for trace in traces)
    outside = [path for path in files if not str(path.relative_to(tmp_path)).startswith("north")]
    assert [path for path in outside if b"of your 30" in path.read_bytes()] == []
    assert source.name not in {path.name for path in outside}


@for_release
@pytest.mark.parametrize("ranks", [1, pytest.param(2, marks=for_release)])
def test_a_standard_sentence_neither_hides_a_recital_nor_counts_as_one(tmp_path, notes, ranks):
    standard = " ".join(f"w{word}" for word in random.Random(1).choices(range(5, 20), k=30))
    letters = [note | {"completion": f"{note['prompt']} {standard}"} for note in notes[5:]]
    # Two ranks score one test record each, so neither sees that they share the sentence.
    for name, rows in (("train", notes[:5] + letters[2:]), ("test", letters[:2])):
        (tmp_path / f"south/{name}.jsonl").write_text("\n".join(map(json.dumps, rows)))
    spec = SPEC | {"optimizerState": None, "trainer": {"processesPerNode": ranks}}
    participants = [{"name": "south", "data": {"claimName": "south"}}]
    write_training(tmp_path, rounds=1, participants=participants, **spec)
    run(tmp_path, "run", "federation.yaml", "--out=out", "--claim=base=base", "--claim=south=south")

    shown = run(tmp_path, "site", "passages", "--out=out")
    status = yaml.safe_load((tmp_path / "out/status.yaml").read_text())
    assert status["metrics"]["memorization_repeated"] == 5, shown
    assert all(note["completion"] in shown for note in notes[:5])
    assert shown.count(standard) == 1, shown
    assert f"| {letters[-1]['prompt']} " in shown, "short passages beside it are listed"


@for_release
def test_a_stored_model_has_the_same_counts_with_one_rank_and_with_two(tmp_path, notes):
    participants = [{"name": "south", "data": {"claimName": "south"}}]
    claims = ("--claim=base=base", "--claim=south=south")
    recipe = SPEC["recipe"] | {"epochs": 60}
    spec = SPEC | {"participants": participants, "optimizerState": None, "recipe": recipe}
    write_training(tmp_path, rounds=1, **spec)
    run(tmp_path, "run", "federation.yaml", "--out=first", *claims)
    training = yaml.safe_load((tmp_path / "federation.yaml").read_text())
    training["spec"] |= {"rounds": 0, "recipe": {"name": "SFT", "data": DATA}}
    training["spec"]["model"]["from"] = "tiny"
    found = {}
    for out, ranks, fsdp in (("one", 1, False), ("two", 2, True)):
        training["metadata"]["name"] = out
        training["spec"]["trainer"] = {"processesPerNode": ranks}
        training["spec"]["recipe"]["fsdp"] = fsdp
        (tmp_path / "again.yaml").write_text(json.dumps(training))
        run(tmp_path, "run", "again.yaml", f"--out={out}", *claims)
    for out in ("first", "one", "two"):
        (receipt,) = tmp_path.glob(f"{out}/exchange/**/eval*/**/receipt.json")
        found[out] = Memorization.from_metrics(json.loads(receipt.read_text())["metrics"])
    print(found)
    assert found["one"] == found["two"]
    assert found["one"].repeated == found["first"].repeated > 0
    assert (found["first"].trained, found["one"].trained) == (30, 0)
