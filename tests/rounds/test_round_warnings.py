"""Tests the warnings about rounds in which no participant changed the model, several participants
sent the same update, or normBound does not suit the sealed updates.
"""

import numpy as np
import pytest

from fedoperator.api.round_status import AggregationStats, Range, RoundStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.cli.commands import describe
from fedoperator.local import console
from fedoperator.rounds.attempts.result_parsing import trim_result
from fedoperator.rounds.status.warnings import of_round
from fedtrain.contract import Role
from fedtrain.sealing import fixed_point
from tests.support.rounds.simulator import a_cluster, sealed


def published(*digests: str, norm: float = 1.0) -> RoundStatus:
    """A published round in which each participant has submitted an update with one of `digests`."""
    taken = [TaskStatus(name=f"p{n}", state="Accepted", digest=d) for n, d in enumerate(digests)]
    norms = Range(least=norm, median=norm, most=norm)
    return RoundStatus(
        phase="Published", participants=taken, measured=AggregationStats(norms=norms)
    )


def detect(status):
    cluster = a_cluster().in_round(1)
    rnd = cluster.round(1).replace(status=status)
    return [(one.reason, one.message) for one in of_round.list_warnings(cluster.training.spec, rnd)]


def test_a_round_of_different_updates_is_not_remarked_upon():
    assert list(detect(published("a", "b", "c"))) == []


def test_updates_that_change_nothing_are_named_with_the_usual_cause():
    ((reason, sentence),) = detect(published("a", "a", norm=0.0))
    assert reason == "NothingTrained"
    assert "rounds(...)" in sentence


def test_participants_who_share_a_file_are_named():
    ((reason, sentence),) = detect(published("a", "b", "a"))
    assert reason == "SameUpdates"
    assert sentence.startswith("round 1: p0 and p2 submitted the same update")


def test_a_thousand_equal_problems_give_one_short_message():
    ((_, sentence),) = detect(published(*["a"] * 1000))
    assert "p4 and 995 more" in sentence


def open_mean(cluster, **result):
    """Finish the current sealed round; `result` is what the aggregator reports of its mean."""
    (aggregation,) = cluster.succeed_all(Role.TRAIN).succeed_all().succeed_all().active_tasks()
    cluster.succeed(aggregation, **{"elements": 10**6, **result})
    return cluster.settle()


def warnings_of(cluster):
    return [event.reason for event in cluster.events if event.warning]


@pytest.mark.parametrize(
    ("norm", "reasons"),
    [(0.7, ["NormBoundTight"]), (0.1, []), (1e-5, ["NormBoundWide"]), (0, ["NothingTrained"])],
)
def test_the_norm_of_a_sealed_mean_is_compared_with_the_bound(norm, reasons):
    cluster = open_mean(a_cluster(**sealed()).in_round(1), meanNorm=norm)
    measured = cluster.round(1).status.measured
    assert (measured.mean_norm, measured.norm_bound) == (norm, 1.0)
    assert warnings_of(cluster) == reasons
    assert cluster.training.status.round == 2, "describe looks past the unfinished round"
    lines = list(describe.summarize(cluster.training, list(cluster.rounds.values()), "", "", False))
    assert sum(f"norm {norm:g} in round 1, " in line and "%" in line for line in lines) == 1
    assert sum("strategy.normBound" in line for line in lines) == len(reasons)


def test_a_bound_that_stays_tight_causes_one_event():
    cluster = a_cluster(**sealed()).in_round(1)
    assert warnings_of(open_mean(open_mean(cluster, meanNorm=1), meanNorm=1)) == ["NormBoundTight"]


def test_a_refused_sum_says_nothing_about_the_bound():
    refused = {"verdicts": "aaaa", "reasons": {"a": "SumOutOfBound"}}
    cluster = open_mean(a_cluster(**sealed()).in_round(1), meanNorm=7, **refused)
    assert set(warnings_of(cluster)) == {"SumOutOfBound"}


def test_the_estimated_rounding_error_is_that_of_real_integers():
    bound, parties, count, elements = 1e4, 5, 3, 10**5
    updates = np.random.default_rng(0).normal(0, 1e-3, (count, elements)).astype(np.float32)
    factor = fixed_point.scale_factor(bound, parties)
    rounded = [fixed_point.quantize(update.copy(), np.float32(factor))[0] for update in updates]
    error = np.linalg.norm(np.stack(rounded).view(np.int32).mean(0) / factor - updates.mean(0))
    changes = {"strategy": {"normBound": bound}, "selection": {"fraction": count / parties}}
    cluster = open_mean(a_cluster(**sealed(parties, **changes)).in_round(1), elements=elements)
    assert cluster.round(1).status.measured.rounding_error == pytest.approx(error, rel=0.02)


def test_each_participant_that_repeats_its_records_is_announced_once():
    cluster = a_cluster(rounds=4).in_round(1)
    for names in (["south"], ["south"], ["south", "east"]):
        for name in names:
            cluster.succeed(cluster.task(name), warning="RecordsRepeated")
        cluster.settle().succeed_all().settle().succeed_all().settle()
    first, second = (one.message for one in cluster.events if one.reason == "RecordsRepeated")
    assert ("south" in first, "east" in first, "east" in second) == (True, False, True)


def test_a_script_s_habit_causes_an_event_when_it_begins_and_stays_in_the_description():
    cluster = a_cluster(rounds=4, evaluation={"every": 4}).in_round(1)
    reasons = {1: "RanksDiffer", 2: "RanksDiffer", 3: "SameBatches"}
    for _ in range(20):
        for task in cluster.active_tasks():
            result = {}
            if task.participant == "south":
                reason = reasons.get(task.round) if task.role is Role.TRAIN else "ScoresDiffer"
                result = trim_result(task.role, {"warning": reason})
            cluster.succeed(task, **result)
        cluster.settle()
    assert cluster.training.status.phase == "Succeeded"
    assert sorted(warnings_of(cluster)) == ["RanksDiffer", "SameBatches", "ScoresDiffer"]
    text = "".join(describe.summarize(cluster.training, [*cluster.rounds.values()], "", "", False))
    assert [f"round {n}, at south:" in text for n in (1, 2, 3, 4)] == [False, True, True, True]
    assert "log may have more" in " ".join(text.split())


def test_the_status_names_a_participant_without_any_image():
    cluster = a_cluster().in_round(1)
    cluster.succeed(cluster.task("south"), warning="NoImages")
    cluster.settle().succeed_all().settle().succeed_all().settle()
    assert warnings_of(cluster) == ["NoImages"]
    lines = describe.summarize(cluster.training, list(cluster.rounds.values()), "", "", False)
    (line,) = [line for line in lines if "without any image" in line]
    assert "south" in line
    assert "north" not in line


@pytest.mark.parametrize("has_recipe", [True, False])
def test_each_older_trainer_of_a_recipe_causes_one_event(has_recipe):
    recipe = {"name": "SFT", "data": {"files": ["train.jsonl"]}}
    spec = {"recipe": recipe, "model": {"base": {"claimName": "base"}}, "trainer": {"image": "sft"}}
    cluster = a_cluster(3, rounds=4, **(spec if has_recipe else {})).in_round(1)
    for mask in "664":
        (aggregation,) = cluster.succeed_all(Role.TRAIN).active_tasks()
        cluster.succeed(aggregation, upToDate=mask, lowestReading=4)
        cluster.settle()
    texts = [event.message for event in cluster.events if event.reason == "OlderTrainer"]
    named = ["round 1: east", "round 3: east and north"] if has_recipe else []
    assert [text.partition(" trained")[0] for text in texts] == named
    lines = describe.summarize(cluster.training, list(cluster.rounds.values()), "", "", False)
    assert sum("east and north" in line and "0.6.0" in line for line in lines) == has_recipe


@pytest.mark.parametrize("warning", ["ReferenceDiffers", "a patient's name", ["ReferenceDiffers"]])
def test_only_the_fixed_reason_of_a_wrong_reference_is_passed_on(warning):
    cluster = a_cluster().in_round(1)
    for task in cluster.active_tasks():
        cluster.succeed(task, warning=warning)
    cluster.settle().succeed_all().settle()
    expected = ["ReferenceDiffers"] if warning == "ReferenceDiffers" else []
    assert warnings_of(cluster) == expected
    status = cluster.round(1).status
    assert {(p.state, p.reason) for p in status.participants} == {("Accepted", "".join(expected))}
    lines = describe.summarize(cluster.training, list(cluster.rounds.values()), "", "", False)
    assert sum("reference model" in line for line in lines) == len(expected)


@pytest.mark.parametrize(
    ("evaluators", "samples", "by", "is_unweighted", "warnings"),
    [
        (2, 1, "Samples", True, 1),
        (2, 1, "Uniform", True, 0),
        (2, 9, "Samples", False, 0),
        (1, 1, "Samples", False, 0),
    ],
)
def test_a_mean_without_samples_is_called_unweighted(
    evaluators: int, samples: int, by: str, is_unweighted: bool, warnings: int
) -> None:
    cluster = a_cluster(evaluators, rounds=3, evaluation={}, weight={"by": by}).settle()
    while tasks := cluster.active_tasks():
        for task in tasks:
            cluster.succeed(task, **({"samples": samples} if task.role is Role.EVALUATE else {}))
        cluster.settle()
    assert (
        "unweighted" in console.format_round(cluster.round(3), cluster.training.spec)
    ) == is_unweighted
    assert sum(event.reason == "MeanUnweighted" for event in cluster.events) == warnings
