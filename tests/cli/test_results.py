"""`diff`, `describe`, `models list` and the report name a training's result, in narrow tables."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from fedoperator.api.label_scores import LabelScore, LabelScores
from fedoperator.cli import model_download, sdk, table
from fedoperator.cli.main import main
from fedoperator.cli.model_download import StoredModel
from fedoperator.notebook import run as notebook
from fedoperator.runtime.run_directory import RunDir
from fedoperator.tracking import run_data
from fedtrain.contract import MEMORIZATION_METRICS, TEST_CHECKSUM, Memorization, Role
from tests.support import peak
from tests.support.rounds.simulator import a_cluster
from tests.support.sites.owner_page import read_text

pytestmark = pytest.mark.thorough

OTHERS = {f"another_long_metric_{n}": 0.1234 for n in range(6)}


def measure(number: int) -> dict[str, float]:
    check = dict.fromkeys(MEMORIZATION_METRICS, 0.0)
    check |= {"memorization_records": 30, "memorization_repeated": number, "memorization_auc": 0.5}
    return {"accuracy": peak.ACCURACY[number], "loss": 10 + number} | OTHERS | check


def train(out: Path, samples: int = 1000, checksum: int | None = None, **spec: Any) -> str:
    cluster = a_cluster(2, **{"evaluation": {}} | spec).settle()
    while tasks := cluster.active_tasks():
        for task in tasks:
            scores = {}
            if task.role is Role.EVALUATE:
                others = {TEST_CHECKSUM: checksum} if checksum else {}
                scores = {"metrics": measure(task.round) | others, "samples": samples}
            cluster.succeed(task, **scores)
        cluster.settle()
    with (folder := RunDir(out)).lock():
        folder.write_training(cluster.training)
        folder.write_status(cluster.training.status)
        for record in cluster.rounds.values():
            folder.write_round(record, cluster.training)
    return str(out)


@pytest.fixture
def show(capsys):
    def run(*words: str) -> str:
        assert main(list(words)) in (0, 3)
        return capsys.readouterr().out

    return run


def test_diff_begins_with_both_results_and_keeps_all_rounds(tmp_path: Path, show) -> None:
    long, short = train(tmp_path / "a", rounds=3), train(tmp_path / "b", rounds=1)
    said = show("diff", long, short)
    first, second = said.partition("\n\n")[0].split("\nB: ")
    assert re.search(r"round 3, .*round 2 was better.*\s+accuracy 0.8, loss 13", first)
    assert re.search(r"round 1, .*\s+accuracy 0.7, loss 11", second)
    assert re.search(r"\n3 +only A +0.8 → -", said)
    document = json.loads(show("diff", long, short, "-o", "json"))
    assert [one["round"] for one in document["results"].values()] == [3, 1]
    assert [row["round"] for row in document["rounds"]] == [0, 1]
    assert document["unpairedRounds"][1]["a"]["metrics"].keys() >= {*OTHERS, "memorization_auc"}


def test_diff_tells_samples_of_the_same_size_apart_by_their_checksums(tmp_path: Path, show) -> None:
    first, same, other, withheld = (
        train(tmp_path / name, checksum=checksum, rounds=1)
        for name, checksum in zip("abcd", (7, 7, 8, None), strict=True)
    )
    assert "tested on different records" in show("diff", first, other)
    assert "different records" not in show("diff", first, same, withheld)


def test_diff_says_if_the_scores_are_of_different_test_records(tmp_path: Path, show) -> None:
    first, grown = train(tmp_path / "a", rounds=1), train(tmp_path / "b", samples=1500, rounds=1)
    assert "tested on different records (2,000 and 3,000)" in show("diff", first, grown)
    assert json.loads(show("diff", first, grown, "-o", "json"))["testRecordsDiffer"]
    assert "different records" not in show("diff", first, first)
    same = train(tmp_path / "c", rounds=1)
    for out, supports in ((first, (900, 1100)), (same, (1, 1999))):
        scores = {"precision": 1, "recall": 1, "f1": 1}
        labels = [LabelScore(label=f"l{n}", support=k, **scores) for n, k in enumerate(supports)]
        folder = RunDir(Path(out))
        status = folder.read_training().status
        folder.write_status(status.replace(label_scores=LabelScores(labels=labels, total=2)))
    assert "(900 and 1 with the label l0)" in show("diff", first, same)


@pytest.mark.parametrize(
    ("command", "rounds"), [("diff", 2), ("describe", 2), ("describe", 0), ("models list", 2)]
)
def test_tables_fit_unless_all_is_asked_for(tmp_path: Path, show, command, rounds) -> None:
    out = train(tmp_path, rounds=rounds)
    words = [*command.split(), out, *([out] if command == "diff" else [])]
    said = show(*words)
    tables = said[said.index("ROUND " if rounds else "PARTICIPANT ") :]
    assert max(map(len, tables.splitlines())) <= 120
    assert re.search("ACCURACY +LOSS", tables)
    assert "--all" in tables
    everything = show(*words, "--all")
    assert all(name.upper() in everything for name in OTHERS)


def test_export_names_a_better_round_but_predict_does_not(tmp_path, monkeypatch, capsys) -> None:
    out = train(tmp_path, rounds=3)
    monkeypatch.setattr(model_download, "locate_model", lambda *_: StoredModel(folder=out))
    monkeypatch.setattr(sdk, "run", lambda *_: 1)  # The simulation has written no model.
    for words, is_named in ((["export", out, "model"], True), (["predict", out, "-"], False)):
        main(words)
        said = capsys.readouterr().err
        assert "using the model of round 3" in said
        assert ("round 2 was better" in said) == is_named
        assert ("accuracy" in said) == is_named


def test_a_fitted_table_loses_no_word(capsys) -> None:
    words = [f"word-{n}" for n in range(60)]
    table.print_table(["round", "message"], [[1, " ".join(words)], [2, None]], fit=True)
    said = capsys.readouterr().out
    assert max(map(len, said.splitlines())) <= 120
    assert said.split() == ["ROUND", "MESSAGE", "1", *words, "2"]


def test_every_view_has_the_best_models_own_scores_after_its_round_is_deleted(
    tmp_path: Path, show
) -> None:
    out = train(tmp_path, **peak.SPEC, history=2)
    rows = json.loads(show("models", "list", out, "-o", "json"))
    (best,) = [row for row in rows if row["result"]]
    assert (best["round"], best["metrics"]["loss"]) == (2, 12)
    assert 3 not in [row["round"] for row in rows]
    described, page = show("describe", out), show("report", out, "-o", "-")
    listed, compared = show("models", "list", out), show("diff", out, out)
    for view in (described, page, listed, compared):
        assert "round 2, the best model by accuracy" in view
    card = page.partition('id="how-good"')[2].partition("</article>")[0]
    for view in (card, listed, compared):
        assert "4 of 60" in view
        assert "14 of 60" not in view
    assert re.search(r"Metrics: accuracy 0.9, .*loss 12 .*\(round 2\)", " ".join(described.split()))
    assert best["digest"] in described
    assert best["digest"] in page.partition('id="model"')[2]
    assert 'accuracy <data value="0.9"' in card


def assert_qualified(view: str) -> None:
    words = " ".join(view.split())
    assert "repeats no passage" not in words
    for part in ("only a sample", "short secrets", "fedtrain site passages"):
        assert part in words


@pytest.mark.parametrize("view", ["describe", "diff", "models", "report", "notebook", "tracking"])
def test_a_count_of_zero_is_never_shown_as_an_all_clear(tmp_path: Path, show, view) -> None:
    out = train(tmp_path, rounds=0)
    training = RunDir(tmp_path).read_training()
    said = {
        "describe": lambda: show("describe", out),
        "diff": lambda: show("diff", out, out),
        "models": lambda: show("models", "list", out),
        "report": lambda: read_text(show("report", out, "-o", "-")),
        "notebook": lambda: " ".join(notebook._describe_result(training, [])),
        "tracking": lambda: " ".join(run_data.build_run(training).tags.values()),
    }[view]()
    assert_qualified(said)
    assert "no long passage counted in 60 sampled records" in said


@pytest.mark.parametrize(
    ("low", "unfit", "warns"), [(0.8, 0, True), (0.5, 0, False), (0.8, 1, False)]
)
def test_a_summary_says_what_an_auc_above_chance_means(low, unfit, warns) -> None:
    found = Memorization(
        records=24, trained=24, repeated=0, unfit=unfit, auc=0.9, auc_low=low, auc_high=1
    )
    assert ("can guess whether it was trained on" in found.summarize()) == warns


@pytest.mark.parametrize(
    ("stored", "shown"),
    [("no passage of the", "no long passage counted in"), ("a passage of 3 of", "counted in 3 of")],
)
@pytest.mark.stored
def test_passages_that_0_6_stored_are_reworded(tmp_path: Path, show, stored, shown) -> None:
    file = tmp_path / "scratch/north/notes-12345678/north/answers/repeated-2.txt"
    file.parent.mkdir(parents=True)
    text = (
        "Does the model of round 2 repeat the records of north?\n\n"
        f"The model repeats {stored} 120 checked records, when it is given the text that comes\n"
        "before. They were sampled from the records that were trained on, and include the most\n"
        "duplicated ones.\n\nrepeats  | born 3 May 1961\n"
    )
    file.write_text(text)
    said = show("site", "passages", f"--out={tmp_path}")
    assert "The model repeats" not in said
    assert f"{shown} 120 sampled records" in said
    assert "short secrets" in " ".join(said.split())
    assert "\nrepeats  | born 3 May 1961\n" in said
    assert file.read_text() == text
