"""The scores of each label get from the participants' counts to every view, and equal sklearn's."""

import base64
import random
import zlib
from pathlib import Path
from typing import Any

import pytest
from sklearn.metrics import precision_recall_fscore_support

from fedoperator.cli.main import main
from fedoperator.report.pages import page
from fedoperator.rounds.attempts.result_parsing import trim_result
from fedoperator.rounds.model import card_facts
from fedoperator.runtime.run_directory import RunDir
from fedtrain import contract
from fedtrain.aggregation.scoring import compute_totals
from fedtrain.cards import model_card
from fedtrain.contract import LabelCounts, LabelTable, Message, Role, ScoreTask
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

pytestmark = pytest.mark.thorough


def make_predictions(labels: list[str]) -> tuple[list[str], list[str]]:
    """The last label is never true, although it is predicted."""
    rng = random.Random(0)
    true = labels[:-1] + rng.choices(labels[:-1], k=20 * len(labels))
    return true, [label if rng.random() < 0.7 else rng.choice(labels) for label in true]


def evaluate(root: Path, labels: list[str]) -> SimulatedCluster:
    """Score two participants' counts, and give the operator the task's termination message."""
    true, predicted = make_predictions(labels)
    for at, name in enumerate(("north", "south")):
        counts = LabelCounts.from_predictions(true[at::2], predicted[at::2], labels[:: 1 - 2 * at])
        file = root / contract.evaluation_folder(name, 1, 1) / contract.COUNTS_FILE
        file.parent.mkdir(parents=True)
        file.write_text(contract.encode_counts({"metrics": counts}))
    candidates = (("north", 1), ("south", 1))
    task = ScoreTask(
        training="t", uid="u", round=1, attempt=1, of="evaluate", candidates=candidates
    )
    message = Message.decode(compute_totals(task, root).encode().decode())
    assert message is not None
    cluster: SimulatedCluster = a_cluster(rounds=1, evaluation={})
    cluster.counting = {"north", "south", "east"}
    while not cluster.settle().active_tasks(Role.SCORE):
        cluster.succeed_all()
    (key,) = cluster.active_tasks(Role.SCORE)
    cluster.succeed(key, **(trim_result(Role.SCORE, message.result) or {}))
    return cluster.run_to_end()


@pytest.mark.parametrize(("total", "fits"), [(3, True), (77, True), (1000, False)])
def test_they_equal_those_of_scikit_learn(tmp_path: Path, total: int, fits: bool) -> None:
    labels = [f"card_problem_{number * 7919 % 10007}" for number in range(total)]
    status = evaluate(tmp_path, labels).training.status
    columns = precision_recall_fscore_support(
        *make_predictions(labels), labels=labels, average=None, zero_division=0
    )
    expected = dict(zip(labels, zip(*columns, strict=True), strict=True))
    scores = status.label_scores
    assert scores is not None
    assert "macro_f1" in status.from_counts
    assert (scores.total, scores.untested, len(scores.labels) == total) == (total, 1, fits)
    for one in scores.labels:
        found = one.precision, one.recall, one.f1, one.support
        assert found == pytest.approx(expected.pop(one.label), abs=1e-12)
    if not fits:
        assert len(scores.labels) > 100
        others = [f1 for _, _, f1, support in expected.values() if support]
        assert max(one.f1 for one in scores.labels) <= min(others) + 1e-12


def test_every_view_shows_them_and_names_a_label_without_test_records(
    tmp_path: Path, capsys: Any
) -> None:
    training = evaluate(tmp_path, ["flu", "<b>cold", "measles"]).training
    scores = training.status.label_scores
    assert scores is not None
    with (folder := RunDir(tmp_path / "out")).lock():
        folder.write_training(training)
        folder.write_status(training.status)
    assert main(["describe", str(folder.root)]) == 0
    (tmp_path / contract.MANIFEST_FILE).write_text('{"round": 1, "digest": "d"}')
    (tmp_path / contract.SCHEMA_FILE).write_text("{}")
    model_card.write_card(tmp_path, tmp_path, card_facts.collect(training, 1), None)
    card, html = (tmp_path / model_card.FILE).read_text(), page.render(training, [])
    for view in (capsys.readouterr().out, card, html):
        assert f"{scores.labels[1].recall:.4f}" in view
        assert "No evaluator has a test record of measles" in view
    assert "| `<b>cold` |" in card
    assert "<b>cold" not in html


@pytest.mark.parametrize(
    "text", [b"[]", b"[1,0,7,[],[],[],[]]", b"[" * 100_000, b" " * 2**20], ids=len
)
def test_a_damaged_table_is_ignored(text: bytes) -> None:
    assert LabelTable.unpack(base64.b85encode(zlib.compress(text)).decode()) is None
    assert LabelTable.unpack(text.decode()) is None
