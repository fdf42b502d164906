"""A gain is claimed only as far as the test records show it."""

import math
from dataclasses import replace

import numpy as np
import pytest

from fedoperator.api.baseline_status import Baselines, ParticipantScores
from fedoperator.verdicts import gain, gain_text, main_metric
from fedoperator.verdicts.gain import Verdict
from fedoperator.verdicts.interval import compute_interval
from fedoperator.verdicts.measured import Measured, count_records
from tests.support.rounds.simulator import a_cluster
from tests.support.verdicts import losses, scored, spec_with

TRIALS = 1000


def draw(records: int, alone: float, together: float, correlation: float) -> list[Measured]:
    """Trials in which two models with these true accuracies answer the same records."""
    spread = (alone * (1 - alone) * together * (1 - together)) ** 0.5
    both = alone * together + correlation * spread
    shares = [both, alone - both, together - both, 1 - alone - together + both]
    counts = np.random.default_rng(0).multinomial(records, shares, TRIALS).tolist()
    return [scored(records, alone=n[0] + n[1], together=n[0] + n[2]) for n in counts]


def count_gains(*setting: float) -> int:
    return sum(gain.judge(one).verdict is Verdict.GAINED for one in draw(*setting))


@pytest.mark.thorough
@pytest.mark.parametrize("correlation", [0, 0.5])
@pytest.mark.parametrize("accuracy", [0.05, 0.5, 0.7, 0.9])
@pytest.mark.parametrize("records", [20, 200, 2000])
def test_equally_accurate_models_rarely_show_a_gain(records, accuracy, correlation) -> None:
    assert count_gains(records, accuracy, accuracy, correlation) <= 0.05 * TRIALS


@pytest.mark.parametrize("correlation", [0, 0.5])
@pytest.mark.parametrize("accuracy", [0.45, 0.7, 0.85])
def test_a_gain_of_ten_points_is_found_on_2000_records(accuracy, correlation) -> None:
    assert count_gains(2000, accuracy, accuracy + 0.1, correlation) >= 0.95 * TRIALS


def test_a_test_set_that_all_participants_have_counts_once() -> None:
    trials = draw(200, 0.7, 0.7, 0)
    found = [gain.judge_all(dict.fromkeys("abcde", one), None).overall for one in trials]
    assert {one.records for one in found} == {200}
    assert sum(one.verdict is Verdict.GAINED for one in found) <= 0.05 * TRIALS


def test_all_together_can_show_a_gain_that_no_single_participant_can() -> None:
    rows = {str(n): scored(100, alone=n, together=n + 8) for n in range(60, 65)}
    found = gain.judge_all(rows | {"late": scored(50, together=0)}, None)
    assert {one.verdict for one in found.participants.values()} == {Verdict.TOO_CLOSE}
    assert (found.overall.verdict, found.overall.records) == (Verdict.GAINED, 500)
    assert found.overall.interval == pytest.approx(compute_interval(0.7, 500, 0.62, 500))
    assert found.unknown == ["late"]


@pytest.mark.parametrize(
    ("given", "published"),
    [
        ((56 / 70, 70, 48 / 80, 80), (0.0524, 0.3339)),
        ((0.9, 10, 0.3, 10), (0.1705, 0.8090)),
        ((0, 10, 0, 20), (-0.1611, 0.2775)),
        ((1, 10, 0, 20), (0.6791, 1)),
    ],
)
def test_the_interval_matches_newcombes_examples(given, published) -> None:
    assert compute_interval(*given) == pytest.approx(published, abs=5e-5)


@pytest.mark.parametrize(
    ("right", "verdict"),
    [
        ({"alone": 10, "together": 11}, Verdict.TOO_CLOSE),
        ({"alone": 18, "together": 10}, Verdict.BETTER_ALONE),
        ({"initial": 5, "alone": 10, "together": 18}, Verdict.GAINED),
        ({"initial": 19, "alone": 10, "together": 18}, Verdict.TOO_CLOSE),
        ({"initial": 18, "alone": 10, "together": 11}, Verdict.WORSE_THAN_BEFORE),
        ({"initial": 18, "together": 0}, Verdict.WORSE_THAN_BEFORE),
        ({"initial": 5, "together": 18}, None),
    ],
)
def test_the_verdict_considers_both_baselines(right, verdict) -> None:
    found = gain.judge(scored(20, **right))
    assert (found and found.verdict) is verdict


@pytest.mark.parametrize(
    "measured",
    [
        scored(100, "macro_f1", alone=50, together=90),
        scored(100, "mean_token_accuracy", alone=50, together=90),
        scored(100, "balanced_accuracy", alone=50, together=90),
        scored(100, alone=50, together=90.4),
        scored(100, alone=5000, together=9000),
        Measured(alone={"accuracy": 0.5}, together={"accuracy": 0.9}),
        Measured(
            alone={"val_acc": 0.5, "test_acc": 0.5},
            together={"val_acc": 0.9, "test_acc": 0.9},
            records={"alone": 200, "together": 200},
        ),
    ],
)
def test_what_is_no_share_of_the_records_is_untested(measured: Measured) -> None:
    found = gain.judge(measured)
    assert gain_text.name_verdict(found) == "gained (significance not tested)"
    assert gain_text.choose_tone([found]) == "plain"


def test_an_accuracy_in_float32_is_tested() -> None:
    assert gain.judge(scored(392, alone=265, together=float(np.float32(298 / 392)) * 392)).interval


def test_tokens_and_the_default_of_one_sample_are_no_records() -> None:
    assert count_records(500, "Tokens", is_recipe=False) is None
    assert count_records(500, "Tokens", is_recipe=True) == 500
    assert count_records(1, "Samples", is_recipe=False) is None


@pytest.mark.parametrize(("f1", "tone"), [(0.7, "good"), (0.4, "warn")])
def test_a_classifier_gets_a_tested_verdict_that_does_not_hide_its_f1(f1, tone) -> None:
    alone, together = {"accuracy": 0.7, "macro_f1": 0.6}, {"accuracy": 0.9, "macro_f1": f1}
    records = {"alone": 200, "together": 200}
    found = gain.judge(Measured(alone=alone, together=together, records=records))
    assert (gain_text.name_verdict(found), gain_text.choose_tone([found])) == ("gained", tone)
    assert ("but macro_f1" in gain_text.describe(found)) == (tone == "warn")


def test_the_loss_decides_when_exact_matches_are_rare() -> None:
    alone, together = {"accuracy": 0.01, "loss": 2}, {"accuracy": 0, "loss": 1}
    row = Measured(alone=alone, together=together, records={"alone": 100, "together": 100})
    found = gain.judge(row)
    assert (found.verdict, found.criterion.metric) == (Verdict.GAINED, "loss")
    assert gain.judge_all({"a": row, "b": row}, None).overall is None


@pytest.mark.parametrize(
    "name", ["rougeL", "rouge1", "eval_chrf++", "bleu", "ndcg@10", "rewards/accuracies", "f1_macro"]
)
def test_a_quality_score_is_the_main_metric(name: str) -> None:
    metrics = {"accuracy": 0, "loss": 1, "mean_token_accuracy": 0.8, "entropy": 1, name: 0.4}
    assert main_metric.rank([metrics])[:2] == [name, "loss"]


def test_a_site_points_out_the_wrong_direction_that_a_released_coordinator_sent() -> None:
    found = gain.judge(scored(1, "rmse", alone=3, together=1), main_metric.Criterion("rmse", False))
    assert "despite the metric's name" in gain_text.describe(found)


@pytest.mark.parametrize("accuracy", [0.895, 0.9, 1])
def test_an_accuracy_does_not_hide_that_the_main_metric_fell(accuracy) -> None:
    initial, together = {"accuracy": 0.9, "macro_f1": 0.9}, {"accuracy": accuracy, "macro_f1": 0.55}
    records = {"initial": 200, "together": 200}
    found = gain.judge(Measured(initial=initial, together=together, records=records))
    assert "macro_f1 0.55 against 0.9 before training" in gain_text.describe(found)
    assert (gain_text.choose_tone([found]), found.verdict is Verdict.GAINED) == ("warn", False)


def test_one_record_less_than_before_training_is_too_close_to_tell() -> None:
    initial, together = ({"accuracy": n / 30, "macro_f1": n / 31} for n in (27, 26))
    row = Measured(initial=initial, together=together, records={"initial": 30, "together": 30})
    gains = gain.judge_all({"north": row}, None)
    assert gain_text.name_verdict(gains.participants["north"]) == "too close to tell"
    assert gain_text.summarize(gains) == "Not clearly better than before training for 1 participant"


def test_all_together_do_not_gain_because_an_initial_score_is_missing() -> None:
    fallen = scored(1000, initial=900, alone=400, together=550)
    rows = {"north": fallen, "south": scored(100, alone=40, together=56)}
    assert gain.judge_all(rows, None).overall is None


def test_a_scripts_generated_text_is_judged_by_chrf() -> None:
    alone = {"chrf": 30.0, "rouge1": 0.4, "rougeL": 0.3, "accuracy": 0.02, "loss": 1.0}
    together = alone | {"chrf": 35.0, "rougeL": 0.2, "loss": 2.0}
    records = {"alone": 50, "together": 50}
    found = gain.judge(Measured(alone=alone, together=together, records=records))
    assert (found.criterion.metric, found.verdict) == ("chrf", Verdict.GAINED)
    assert (found.records, found.interval) == (50, None)
    assert main_metric.rank([together | {"accuracy": 0.5}])[0] == "chrf"


@pytest.mark.parametrize("others", ["b", "bc"])
def test_all_together_do_not_gain_by_leaving_out_a_participant_that_fell(others: str) -> None:
    fallen = scored(1000, initial=900, together=550)  # its baseline Alone has failed
    rows = dict.fromkeys(others, scored(100, initial=30, alone=50, together=80))
    found = gain.judge_all(rows | {"a": fallen}, None)
    assert found.participants["a"].verdict is Verdict.WORSE_THAN_BEFORE
    assert found.overall is None


@pytest.mark.parametrize(("margin", "is_score"), [(0.0, False), (-0.2, True)])
def test_a_dpo_model_that_ties_with_its_reference_has_no_accuracy(margin, is_score) -> None:
    initial = {"rewards/accuracies": 0.0, "rewards/margins": margin}
    models = {"initial": initial, "together": {"rewards/accuracies": 0.5, "rewards/margins": 0.1}}
    baselines = Baselines(participants=[ParticipantScores(name="a", **models)])
    training = a_cluster().training
    training = training.replace(status=training.status.replace(baselines=baselines))
    assert (
        "rewards/accuracies"
        in gain.list_measured(training.spec, training.status.baselines)["a"].initial
    ) == is_score
    assert ("rewards/accuracies" in Measured(**models).initial) == is_score, "as sites build it"


@pytest.mark.parametrize(
    ("count", "headline"),
    [
        (2, "Too close to tell on 41 test records"),
        (12, "Too close to tell for each participant; all together: gained"),
    ],
)
def test_uncertain_leads_do_not_read_as_no_gain(count: int, headline: str) -> None:
    rows = {f"p{n}": scored(20 + n, alone=10, together=13) for n in range(count)}
    assert gain_text.summarize(gain.judge_all(rows, None)) == headline


@pytest.mark.parametrize(
    ("measured", "expected"),
    [
        (losses(alone=1.001, together=1), (Verdict.GAINED, "alone")),
        (losses(alone=1.0001, together=1), (Verdict.TOO_CLOSE, "alone")),
        (losses(alone=1, together=1.001), (Verdict.BETTER_ALONE, "alone")),
        (losses(initial=1, alone=2, together=1), (Verdict.GAINED, "alone")),
        (losses(initial=math.nan, alone=2, together=1), (Verdict.GAINED, "alone")),
        (losses(initial=2, alone=1, together=3), (Verdict.WORSE_THAN_BEFORE, "initial")),
        (scored(100, initial=51, alone=90, together=50), (Verdict.BETTER_ALONE, "alone")),
        (scored(100, initial=51, alone=10, together=50), (Verdict.TOO_CLOSE, "initial")),
        (scored(100, initial=51, together=50), None),
        (losses(alone=math.inf, together=1), None),
        (losses(alone=1, together=math.nan), None),
        (losses(initial=2, alone=1), None),
        (scored(100, "drift", alone=10, together=90), None),
    ],
)
def test_a_verdict_needs_two_finite_scores_and_names_its_rival(measured, expected) -> None:
    (metric,) = measured.initial or measured.alone
    for found in gain.judge(measured), gain.judge_metric(measured, metric):
        assert (found and (found.verdict, found.rival)) == expected


@pytest.mark.parametrize(
    ("alone", "together", "decisive", "main"),
    [
        ({"f1": 0.1, "acc": 0.5}, {"f1": 0.2, "acc": 0.9}, "acc", "f1"),
        ({"f1": 0.1, "acc": 0.505}, {"f1": 0.2, "acc": 0.9}, "f1", None),
        ({"f1": 0.1, "acc": 0.5}, {"acc": 0.9}, "acc", None),
        ({"f1": 0.1, "loss": 2}, {"loss": 1}, "loss", None),
        ({"acc": 0.505}, {"acc": 0.9}, "acc", None),
        ({"loss": 2}, {"f1": 0.2, "loss": 1}, "loss", None),
    ],
)
def test_the_first_testable_metric_of_both_models_decides(alone, together, decisive, main) -> None:
    records = {"alone": 100, "together": 100}
    found = gain.judge(Measured(alone=alone, together=together, records=records))
    assert (found.criterion.metric, found.main and found.main.criterion.metric) == (decisive, main)


@pytest.mark.parametrize(
    ("goal", "decisive"),
    [
        (main_metric.Criterion("exact_match", less_is_better=False), "exact_match"),
        (spec_with(evaluation={"lessIsBetter": ["f1", "acc", "loss"]}), "loss"),
    ],
)
def test_the_own_metric_decides_even_if_rare_and_a_doubtful_one_never(goal, decisive) -> None:
    metrics = {"f1": 0.5, "acc": 0.5, "exact_match": 0.01, "loss": 1}
    row = Measured(alone=metrics, together=metrics, records={"alone": 100, "together": 100})
    assert gain.judge(row, goal).criterion.metric == decisive


def test_a_tie_with_the_initial_model_is_no_verdict_unless_the_main_metric_fell() -> None:
    initial, together = {"accuracy": 0.5, "f1": 0.4}, {"accuracy": 0.5, "f1": 0.6}
    records = {"initial": 100, "together": 100}
    assert gain.judge(Measured(initial=initial, together=together, records=records)) is None


GAINER, FALLER = losses(initial=3, alone=2, together=1), losses(initial=1, alone=3, together=2)


@pytest.mark.parametrize(
    ("north", "south", "totals", "overall"),
    [
        (GAINER, losses(alone=2), None, Verdict.GAINED),
        (GAINER, losses(initial=3, together=1), None, Verdict.GAINED),
        (GAINER, GAINER, None, None),
        (GAINER, losses(alone=2, together=1), losses(alone=2, together=1), Verdict.GAINED),
        (GAINER, FALLER, losses(initial=2, alone=2.5, together=1.5), Verdict.GAINED),
        (GAINER, FALLER, losses(alone=2.5, together=1.5), None),
        (GAINER, FALLER, None, None),
        (GAINER, scored(10, alone=1, together=9), GAINER, Verdict.GAINED),
        (losses(initial=1, together=2), losses(together=1), None, Verdict.WORSE_THAN_BEFORE),
        (losses(together=1), losses(together=1), None, None),
    ],
)
def test_all_together_are_those_who_can_be_compared(north, south, totals, overall) -> None:
    found = gain.judge_all({"north": north, "south": south}, None, totals).overall
    assert (found and found.verdict) is overall


@pytest.mark.parametrize(
    ("north", "unknown"), [(GAINER, ["south"]), (losses(initial=1, together=2), [])]
)
def test_a_verdict_is_missing_only_if_somebody_trained_alone(north, unknown) -> None:
    rows = {"north": north, "south": losses(initial=2, together=1)}
    assert gain.judge_all(rows, None).unknown == unknown


@pytest.mark.parametrize(("south_alone", "totals"), [({"f1": 0.1}, (0.3, 0.4)), ({}, (0.1, 0.2))])
def test_totals_from_counts_replace_means_if_they_cover_the_same_records(south_alone, totals):
    means = {"alone": {"f1": 0.1}, "together": {"f1": 0.2}}
    north = ParticipantScores(name="north", **means, records={"together": 30})
    baselines = Baselines(
        participants=[north, north.replace(name="south", alone=south_alone, records=None)],
        mean=means,
        from_counts={"alone": {"f1": 0.3}, "together": {"f1": 0.4}},
    )
    found = gain.find_totals(baselines)
    assert (found.alone["f1"], found.together["f1"]) == totals
    gains = gain.judge_baselines(spec_with(), baselines, None)
    assert (gains.overall.other, gains.overall.together) == totals
    assert gains.participants["north"].records == 30


def test_a_training_without_baselines_has_no_verdicts() -> None:
    found = gain.judge_baselines(spec_with(), None, None)
    assert found == gain.Gains(participants={}, unknown=[], overall=None)


def test_a_metric_that_repeats_the_accuracy_does_not_object_to_its_tie() -> None:
    alone, together = ({"accuracy": n / 30, "micro_f1": n / 30} for n in (30, 29))
    measured = replace(scored(30, alone=30, together=29), alone=alone, together=together)
    found = gain.judge(measured, main_metric.find_criterion("micro_f1", None))
    assert (found.verdict, found.main.is_worse, found.objection) == (Verdict.TOO_CLOSE, True, None)
