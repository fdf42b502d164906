"""The end of a training names the participants that the model lacks, wholly or at the end."""

import json
from collections import Counter

from fedoperator.api.baseline_status import Baselines, ParticipantScores
from fedoperator.cli.commands import describe
from fedoperator.local import console
from fedoperator.protocol.announcement import Announcement
from fedoperator.report.text import result_text
from fedoperator.rounds.model import card_facts
from fedoperator.rounds.observed import Failure
from fedoperator.verdicts.caveats import list_caveats
from fedoperator.verdicts.result import find_result, find_scores
from fedtrain.cards import model_card
from fedtrain.contract import Role
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, with_a_budget


def play(cluster: SimulatedCluster, **fails_in: range) -> SimulatedCluster:
    for _ in range(200):
        cluster.settle()
        if cluster.training.status.terminal:
            return cluster
        for key in cluster.active_tasks(Role.TRAIN):
            if key.round in fails_in.get(key.participant, ()):
                cluster.fail(key, Failure.CONTRACT, "LabelsMismatch")
        cluster.succeed_all()
    raise AssertionError("it never ends")


def test_a_participant_that_failed_in_every_round_is_named_everywhere():
    cluster = play(a_cluster(4, rounds=6, history=2), east=range(9), west=range(2, 9))
    status = cluster.training.status
    said = (
        "Succeeded without east, and without west at the end: 6 rounds published; "
        "11 updates were lost"
    )
    assert console.format_success(cluster.training) == said
    assert next(c.message for c in status.conditions if c.type == "Complete") == said
    assert (cluster.events[-1].reason, cluster.events[-1].message) == ("Succeeded", said)
    lines = describe.summarize(cluster.training, list(cluster.rounds.values()), "", "x", False)
    assert any(line.startswith("Status:") and "Succeeded without east" in line for line in lines)


def test_the_columns_of_kubectl_show_that_a_participant_is_missing():
    status = play(a_cluster(2, rounds=6, quorum={"minimum": 1}), south=range(9)).training.status
    assert (status.phase, status.reported) == ("Succeeded", "1/2")
    true = {c.type: c.reason for c in status.conditions if c.status == "True"}
    assert true == {"Complete": status.reason} == {"Complete": "ParticipantsMissing"}


def test_a_quarantined_participant_still_counts_in_the_column():
    status = play(a_cluster(2, rounds=6, quorum={"minimum": 1}), south=range(2, 9)).training.status
    assert status.participants.quarantined == 1
    assert (status.reported, status.reason) == ("1/2", "ParticipantsMissing")


def test_the_model_card_names_who_is_missing(tmp_path):
    training = play(a_cluster(2, quorum={"minimum": 1}), south=range(9)).training
    manifest = {"round": 3, "digest": "sha256:0", "last_accepted": {"north": [3, 1]}}
    (tmp_path / "manifest.json").write_text(json.dumps(manifest))
    (tmp_path / "schema.json").write_text("{}")
    north = ParticipantScores(name="north", alone={"loss": 2}, together={"loss": 1})
    baselines = Baselines(round=3, participants=[north, ParticipantScores(name="south")])
    training = training.replace(status=training.status.replace(baselines=baselines))
    model_card.write_card(tmp_path, tmp_path, card_facts.collect(training, 3), None)
    card = (tmp_path / "README.md").read_text()
    assert "| Participants without an update | south |" in card
    assert "| Not in that verdict | south |" in card


def test_one_accepted_update_is_a_contribution():
    training = play(a_cluster(3), east=range(3)).training
    assert console.format_success(training) == "Succeeded: 3 rounds published; 2 updates were lost"


def test_a_participant_that_leaves_after_round_1_is_named_with_all_its_lost_updates():
    training = play(a_cluster(3, rounds=10, history=2), east=range(2, 11)).training
    said = "Succeeded without east at the end: 10 rounds published; 9 updates were lost"
    assert console.format_success(training) == said
    assert (training.status.reason, training.status.reported) == ("ParticipantsMissing", "2/3")
    caveat = "trained without east at the end"
    assert ["Caveat", caveat] in card_facts.collect(training, 10).verdict
    assert result_text.describe(training).endswith(caveat)
    assert Announcement.from_training(training).model.card.missing_at_end == 1


def test_each_model_has_its_own_missing_participants():
    cluster = play(a_cluster(3, rounds=4), east=range(2, 3), south=range(4, 5))
    found = [find_scores(cluster.training, n, cluster.rounds.values()) for n in (1, 2, 3, 4)]
    assert [scores.missing_at_end for scores in found] == [[], ["east"], [], ["south"]]


def test_the_best_model_names_who_was_missing_even_after_its_round_is_deleted():
    cluster = a_cluster(
        3,
        rounds=6,
        history=2,
        result="Best",
        keep={"best": 1, "metric": "loss"},
        evaluation={"by": "Participants"},
    )
    while not cluster.settle().training.status.terminal:
        for key in cluster.active_tasks():
            if key.role is Role.EVALUATE:
                cluster.succeed(key, metrics={"loss": abs(key.round - 2)})
            elif (key.participant, key.round) == ("east", 2):
                cluster.fail(key, Failure.DATA)
            else:
                cluster.succeed(key)
    result = find_result(cluster.training)
    assert (result.round, list_caveats(result)) == (2, ["trained without east at the end"])
    assert cluster.training.status.message.endswith("which was trained without east at the end")


def test_a_participant_that_sampling_skips_at_the_end_is_not_missing():
    cluster = play(a_cluster(4, rounds=12, selection={"fraction": 0.5}))
    assert len(cluster.round().spec.invited) == 2
    assert cluster.training.status.message == "12 rounds published"


def test_a_quarantine_loses_only_the_updates_that_sampling_would_have_asked_for():
    options = {"rounds": 20, "selection": {"fraction": 0.5}, "quorum": {"minimum": 1}}
    cluster = play(a_cluster(4, **options), east=range(21))
    turns = Counter(
        task.name for rnd in cluster.rounds.values() for task in rnd.status.participants
    )
    asked, lost = turns.pop("east"), cluster.training.status.lost_updates
    assert asked < lost
    assert all(abs(count - lost) <= 1 for count in turns.values()), "all have a turn in each cycle"


def test_a_spent_budget_counts_as_missing_only_if_rounds_were_published_without_it():
    together = play(with_a_budget(a_cluster(3, rounds=9))).training.status
    assert together.message.startswith("stopped after round 2 of 9")
    cluster = with_a_budget(a_cluster(3, rounds=4), budget_attempts=4)
    cluster.ledger["north"] = 2
    assert play(cluster).training.status.message == (
        "Succeeded without north at the end: 4 rounds published; 2 updates were lost"
    )


def test_participants_that_selection_skipped_are_told_from_those_that_failed():
    cluster = a_cluster(5, rounds=1, selection={"fraction": 0.6}).in_round(1)
    failed, *invited = cluster.round().spec.invited
    skipped = sorted({p.name for p in cluster.training.spec.participants} - {failed, *invited})
    message = play(cluster, **{failed: range(9)}).training.status.message
    assert message.startswith(
        f"Succeeded without {failed}, and without {', '.join(skipped)} (never invited): "
    )


def test_a_participant_without_budget_from_the_start_is_named():
    cluster = with_a_budget(a_cluster(3, rounds=9))
    cluster.ledger["north"] = cluster.budget_attempts
    status = play(cluster).training.status
    assert status.message.startswith("Succeeded without north: stopped after round 2 of 9")
    assert (status.reason, status.reported) == ("BudgetSpent", "2/3")


def test_a_removed_participant_is_not_missed_and_keeps_its_contribution_if_it_returns():
    cluster = a_cluster(4, rounds=6).in_round(1)
    everybody = cluster.training.spec.to_dict()["participants"]
    cluster.fail(cluster.task("west"), Failure.DATA)
    cluster.in_round(2).edit_spec(participants=everybody[:2])
    cluster.in_round(5).edit_spec(participants=everybody[:3])
    message = play(cluster, east=range(9)).training.status.message
    assert message.startswith("Succeeded without east at the end: 6 rounds published;")


def test_nobody_is_named_if_the_earlier_rounds_are_unknown():
    cluster = a_cluster(3, rounds=5).in_round(4)
    rnd = cluster.round(4)
    cluster.rounds[rnd.name] = rnd.replace(
        spec=rnd.spec.replace(contributions=None)
    )  # as 0.2.0 stored it
    assert play(cluster, east=range(9)).training.status.message.startswith("5 rounds published;")


def test_a_thousand_participants_take_one_short_line_and_little_status():
    names = [{"name": f"{'x' * 35}-{number:04d}"} for number in range(1000)]
    status = play(a_cluster(names, rounds=2, selection={"fraction": 0.005})).training.status
    assert " and 987 more (never invited): 2 rounds published" in status.message
    assert len(status.message) < 300
    assert len(json.dumps(status.to_dict())) < 3000
