"""Every view finds a classifier's counts, shows the constant answer, and withholds a false gain."""

import json

import pytest

from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.label_scores import LabelScores
from fedoperator.api.score_status import Coverage
from fedoperator.local import console
from fedoperator.notebook.run import render_gains
from fedoperator.owner.page.outcomes import describe_gain
from fedoperator.owner.state import outcomes
from fedoperator.report.answers import gain as gain_answer
from fedoperator.report.text import baselines_table
from fedoperator.rounds.model import card_facts
from fedoperator.runtime import local_figures
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.results import figures
from fedoperator.sites.records import storage
from fedoperator.sites.records.results.history import Entry
from fedoperator.verdicts import gain
from fedtrain import contract
from fedtrain.contract import LabelCounts, LabelTable, Role
from tests.support.reports import a_training
from tests.support.sites.privacy_limits import BUDGET, offer
from tests.support.verdicts import a_model

TRUE = [0] * 400 + [1] * 100
GUESSER = LabelCounts.from_predictions(TRUE, ([0] * 19 + [1]) * 25, 2)
LEARNER = LabelCounts.from_predictions(TRUE, [0] * 420 + [1] * 80, 2)
ALONE = LabelCounts.from_predictions(TRUE, [0, 1] * 250, 2)
LUCKY = LabelCounts.from_predictions(TRUE, [0] * 488 + [1] * 12, 2)
"""Gets one message of the rare label right, of which the test records have twelve copies."""
SHARE = "most common label scores 0.8."

pytestmark = pytest.mark.parametrize(
    ("counts", "verdict"),
    [(GUESSER, "too close to tell"), (LUCKY, "too close to tell"), (LEARNER, "gained")],
)


def score(counts):
    return counts.compute_scores() | ({contract.GROUP_SIZE: 12} if counts is LUCKY else {})


def finish(counts):
    metrics = counts.compute_scores()
    row = {"name": "north", "alone": ALONE.compute_scores(), "together": score(counts)}
    row["records"] = {"alone": 500, "together": 500}
    return a_training(
        "north",
        spec={"evaluation": {"baselines": ["Alone"]}},
        phase="Succeeded",
        global_model=a_model(3),
        evaluated_round=3,
        metrics=metrics,
        label_scores=LabelScores.unpack(LabelTable.from_counts(counts).pack()),
        baselines={"round": 3, "participants": [row]},
    )


def write_results(folder, name, counts, *, has_labels, **task):
    """Write a task's metrics to the file `name`, and its counts in both of their formats."""
    folder.mkdir(parents=True, exist_ok=True)
    line = task | {"samples": 500, "metrics": score(counts)}
    (folder / name).write_text(json.dumps(line))
    if has_labels:
        rows = [row._asdict() for row in LabelTable.from_counts(counts).list_rows()]
        (folder / contract.LOCAL_LABELS_FILE).write_text(
            json.dumps(task | {"labels": rows}) + "\n{"
        )
        (folder / contract.COUNTS_FILE).write_text(contract.encode_counts({"metrics": counts}))


def test_the_views_of_the_coordinator_agree(counts, verdict):
    training = finish(counts)
    gains = baselines_table.judge(training)
    for view in (
        console.format_closing(training),
        render_gains(gains),
        gain_answer.render(training),
        card_facts.collect(training, 3).verdict,
    ):
        assert SHARE in str(view)
        assert ("too close to tell" in str(view)) == (verdict != "gained")
    no_baselines = training.status.replace(
        baselines=None, coverage=[Coverage(round=3, records=500)]
    )
    assert SHARE in str(console.format_closing(training.replace(status=no_baselines)))


def test_figures_under_a_budget_use_the_counts_on_the_scratch_volume(counts, verdict, tmp_path):
    training = finish(counts)
    home = tmp_path / contract.training_folder(training.name, training.uid) / "north"
    write_results(home, "evaluations.jsonl", counts, has_labels=True, round=3)
    write_results(home, "alone.jsonl", ALONE, has_labels=False, round=3)
    found = local_figures.read_scratch(training, None, lambda _: tmp_path)
    gains = gain.judge_all(found, training.spec)
    assert (gains.overall.verdict.value, gains.constant.share) == (verdict, 0.8)


@pytest.mark.parametrize("budget", [None, BUDGET])
def test_a_site_uses_its_own_counts(counts, verdict, budget, tmp_path):
    folder = RunDir(tmp_path)
    entry = Entry(name="digits")
    for role, own in (Role.EVALUATE, counts), (Role.ALONE, ALONE):
        work = offer(role=role, budget=budget)
        task = work.task
        home, name = storage.output_folder(folder, work), contract.RECEIPT_FILE
        if budget:
            training = contract.training_folder(task.training, task.uid)
            home = folder.scratch(task.participant) / training / task.participant
            name = contract.LOCAL_RESULT_FILES[role]
        write_results(
            home, name, own, has_labels=own is counts, round=task.round, attempt=task.attempt
        )
        entry = figures.add_task(entry, folder, work, SiteSettings())
    found = figures.select(Entry.model_validate_json(entry.model_dump_json()), task.model.digest)
    card = figures.render_section(entry, found)
    assert SHARE in card
    assert f"{verdict}: accuracy" in card
    assert verdict in describe_gain(outcomes._convert(found[task.participant])).verdict.lower()
