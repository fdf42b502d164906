"""Every recipe's verdict is tested, by the figures that its evaluations report."""

from dataclasses import replace

import numpy as np
import pytest
import yaml

from fedoperator.api.baseline_status import Baselines, ParticipantScores
from fedoperator.report.text import closing_table
from fedoperator.rounds.attempts import result_parsing, size_limit
from fedoperator.sites.records.results import final_models
from fedoperator.verdicts import gain, gain_text, model_choice, regression
from fedoperator.verdicts.fine_tuned import OwnScores
from fedoperator.verdicts.gain import Verdict
from fedoperator.verdicts.measured import Measured
from fedtrain import contract
from fedtrain.contract import SHARED_LEAD, select_scores
from fedtrain.participant.submit_checks import clean_metrics
from fedtrain.recipes.training.leads import Outcomes, Part, compare_outcomes
from fedtrain.recipes.training.repeats import measure_groups
from tests.support.verdicts import spec_with

TRIALS = 1000
SCORES = contract.DECIDING_SCORES
SFT = {"recipe": {"name": "SFT", "data": {"files": ["a.jsonl"], "testFiles": ["b.jsonl"]}}}


def draw_sizes(chance, score: str, records: int):
    """Each record's entities, expected values or tokens."""
    if score == "loss":
        return chance.integers(10, 200, records)
    return chance.poisson(1, records) + (2 if score == "field_f1" else 0)


def draw_outcomes(chance, score: str, quality: float, sizes, groups) -> Outcomes:
    """A model whose score is about `quality`, or whose loss is about -log(quality). It is good or
    bad at all records of a group together, whatever any other model does there."""
    skill = chance.beta(2 * quality, 2 * (1 - quality), groups[-1] + 1)[groups]
    if score == "accuracy":
        return Outcomes((chance.random(len(groups)) < skill).tolist())
    if score == "rougeL":
        amounts, weights = skill, np.ones(len(groups))
    elif score == "loss":
        amounts, weights = -np.log(skill.clip(0.01)) * sizes, sizes
    else:
        found, invented = chance.binomial(sizes, skill), chance.poisson((1 - skill) * sizes.mean())
        amounts, weights = 2 * found, sizes + found + invented
    right = [] if score == "micro_f1" else [False] * len(groups)
    return Outcomes(right, score, list(map(Part, amounts.tolist(), weights.tolist(), strict=True)))


def report(own: Outcomes, groups) -> dict[str, float]:
    metrics = {"accuracy": sum(own.right) / len(groups)} if own.right else {}
    if own.score:
        amount, weight = map(sum, zip(*own.parts, strict=True))
        metrics[own.score] = amount / weight if weight else 0
    return metrics | measure_groups(groups, own)


def draw(chance, score, qualities, groups, rival="alone") -> OwnScores:
    """The figures of the shared model and of its rival, on the same records."""
    sizes = draw_sizes(chance, score, len(groups))
    shared, other = (draw_outcomes(chance, score, one, sizes, groups) for one in qualities)
    models = {"together": report(shared, groups), rival: report(other, groups)}
    later = "together" if rival == "initial" else rival
    models[later] |= compare_outcomes(shared, other, groups, rival)
    return OwnScores(**models, records=dict.fromkeys(models, len(groups)), is_recipe=True)


def unpair(row: OwnScores) -> OwnScores:
    kept = {contract.GROUP_SIZE, *SCORES}
    models = {name: getattr(row, name) for name in ("initial", "alone", "together", "adapted")}
    return replace(row, **{m: {n: own[n] for n in own.keys() & kept} for m, own in models.items()})


def measure_rate(rows, *verdicts: Verdict) -> float:
    return sum(gain.judge(row).verdict in verdicts for row in rows) / len(rows)


@pytest.mark.parametrize("per_person", [1, 3])
@pytest.mark.parametrize("records", [12, 33, pytest.param(200, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("score", SCORES)
def test_equal_models_rarely_get_a_winner(score, records, per_person):
    chance, groups = np.random.default_rng(0), [at // per_person for at in range(records)]
    rows = [draw(chance, score, (0.6, 0.6), groups) for _ in range(TRIALS)]
    winners = (Verdict.GAINED, Verdict.BETTER_ALONE)
    paired, unpaired = measure_rate(rows, *winners), measure_rate([*map(unpair, rows)], *winners)
    print(f"{score}, {records} records, {per_person} a person: {paired:.1%} ({unpaired:.1%})")
    assert max(paired, unpaired) <= 0.07  # 5%, and three standard errors of these trials


@pytest.mark.parametrize("score", SCORES)
def test_a_far_better_model_wins_on_33_records(score):
    chance = np.random.default_rng(0)
    rows = [draw(chance, score, (0.9, 0.5), list(range(33))) for _ in range(TRIALS)]
    paired, unpaired = (measure_rate(one, Verdict.GAINED) for one in (rows, [*map(unpair, rows)]))
    print(f"{score}, 0.9 against 0.5: {paired:.1%} ({unpaired:.1%})")
    assert paired >= 0.9


@pytest.mark.parametrize("score", SCORES)
@pytest.mark.parametrize("is_paired", [True, False])
def test_a_far_worse_model_is_named_against_each_rival(score, is_paired):
    def draw_worse(rival):
        row = draw(np.random.default_rng(0), score, (0.3, 0.9), list(range(33)), rival)
        return row if is_paired else unpair(row)

    assert gain.judge(draw_worse("alone")).verdict is Verdict.BETTER_ALONE
    assert gain.judge(draw_worse("initial")).verdict is Verdict.WORSE_THAN_BEFORE
    assert model_choice.find_lead(draw_worse("adapted"), None).verdict is Verdict.GAINED


@pytest.mark.parametrize(("people", "per_person"), [(2, 1), (3, 1), (5, 1), (5, 3)])
@pytest.mark.parametrize("score", [name for name in SCORES if name != "accuracy"])
def test_equal_models_rarely_get_a_winner_on_few_people(score, people, per_person):
    chance = np.random.default_rng(0)
    groups = [at // per_person for at in range(people * per_person)]
    rows = [draw(chance, score, (0.6, 0.6), groups) for _ in range(TRIALS)]
    rate = measure_rate(rows, Verdict.GAINED, Verdict.BETTER_ALONE)
    print(f"{score}, {people} people, {per_person} records each: {rate:.1%}")
    assert rate <= 0.05


def with_even_scores(score, values, records, *, exact=(0, 0), rival="alone") -> OwnScores:
    """The shared model and its rival get their first `exact` records right, and otherwise always
    score their `values`."""
    groups, perfect = list(range(records)), 0 if score == "loss" else 1
    outcomes = []
    for value, count in zip(values, exact, strict=True):
        right = [at < count for at in groups]
        outcomes.append(Outcomes(right, score, [Part(perfect if r else value, 1) for r in right]))
    shared, other = outcomes
    models = {"together": report(shared, groups), rival: report(other, groups)}
    later = "together" if rival == "initial" else rival
    models[later] |= compare_outcomes(shared, other, groups, rival)
    return OwnScores(**models, records=dict.fromkeys(models, records), is_recipe=True)


@pytest.mark.parametrize(("score", "values"), [("rougeL", (0.02, 0.9)), ("loss", (30, 1))])
def test_a_far_worse_model_is_named_on_five_records(score, values):
    alone, initial, tuned = (
        with_even_scores(score, values, 5, rival=one) for one in ("alone", "initial", "adapted")
    )
    assert gain.judge(alone).verdict is Verdict.BETTER_ALONE
    assert gain.judge(alone) == gain.judge(unpair(alone))
    assert gain.judge(initial).verdict is Verdict.WORSE_THAN_BEFORE
    assert model_choice.find_lead(tuned, None).verdict is Verdict.GAINED


def test_only_the_interval_of_a_loss_reaches_beyond_100_points():
    behind, ahead = (with_even_scores("rougeL", one, 2) for one in ((0.2, 0.8), (0.8, 0.2)))
    assert (gain.judge(behind).interval[0], gain.judge(ahead).interval[1]) == (-1, 1)
    assert gain.judge(with_even_scores("loss", (3, 2), 2)).interval[1] > 1


@pytest.mark.parametrize("is_paired", [True, False])
@pytest.mark.parametrize(
    ("score", "values"), [("rougeL", (0.05, 0.66)), ("micro_f1", (0.05, 0.66)), ("loss", (9, 1))]
)
def test_two_exact_matches_do_not_hide_a_far_worse_model(score, values, is_paired):
    for rival, verdict in (("alone", Verdict.BETTER_ALONE), ("initial", Verdict.WORSE_THAN_BEFORE)):
        row = with_even_scores(score, values, 17, exact=(0, 2), rival=rival)
        found = gain.judge(row if is_paired else unpair(row))
        assert found is not None
        assert (found.verdict, found.criterion.metric) == (verdict, score)


@pytest.mark.parametrize(
    ("score", "values", "exact"),
    [
        pytest.param("rougeL", (0.66, 0.05), (2, 0), id="ahead"),
        pytest.param("rougeL", (0.6, 0.66), (2, 2), id="steadily but slightly behind"),
        pytest.param("loss", (9, 1), (15, 15), id="a loss of two records"),
    ],
)
def test_the_score_after_the_accuracy_decides_nothing_else(score, values, exact):
    found = gain.judge(with_even_scores(score, values, 17, exact=exact))
    assert (found.verdict, found.criterion.metric) == (Verdict.TOO_CLOSE, "accuracy")


def test_the_accuracy_gets_no_second_test_under_another_name():
    together = {"accuracy": 10 / 33, "micro_f1": 10 / 33, "loss": 1}
    alone = {"accuracy": 19 / 33, "micro_f1": 19 / 33, "loss": 1}
    assert gain.judge(recipe_row(together=together, alone=alone)).is_worse
    alone |= {contract.ONLY_SHARED_RIGHT: 10, contract.ONLY_ALONE_RIGHT: 19}
    assert gain.judge(recipe_row(together=together, alone=alone)).verdict is Verdict.TOO_CLOSE


@pytest.mark.parametrize(
    ("values", "exact", "own", "overall"),
    [((0.3, 0.55), (2, 2), "accuracy", "rougeL"), ((0.05, 0.66), (0, 3), "rougeL", "accuracy")],
)
def test_all_together_are_named_although_another_score_shows_it(values, exact, own, overall):
    rows = {str(n): with_even_scores("rougeL", values, n, exact=exact) for n in (15, 16, 17, 18)}
    gains = gain.judge_all(rows, None)
    assert {one.criterion.metric for one in gains.participants.values()} == {own}
    assert gains.overall is not None
    assert (gains.overall.criterion.metric, gains.overall.is_worse) == (overall, True)


@pytest.mark.parametrize("per_person", [1, 3])
@pytest.mark.parametrize("records", [12, 33])
@pytest.mark.parametrize("score", ["rougeL", "loss"])
def test_equal_models_with_some_exact_matches_rarely_get_a_winner(score, records, per_person):
    chance, groups = np.random.default_rng(0), [at // per_person for at in range(records)]

    def draw_model(sizes) -> Outcomes:
        parts = draw_outcomes(chance, score, 0.6, sizes, groups).parts
        if score == "loss":
            return Outcomes([one.amount / one.weight < 0.2 for one in parts], score, parts)
        return Outcomes([one.amount > 0.8 for one in parts], score, parts)

    rows = []
    for _ in range(TRIALS):
        sizes = draw_sizes(chance, score, records)
        shared, other = draw_model(sizes), draw_model(sizes)
        alone = report(other, groups) | compare_outcomes(shared, other, groups, "alone")
        rows.append(recipe_row(records, together=report(shared, groups), alone=alone))
    rate = measure_rate(rows, Verdict.GAINED, Verdict.BETTER_ALONE)
    print(f"accuracy and {score}, {records} records, {per_person} a person: {rate:.1%}")
    assert rate <= 0.07


def with_small_lead(score: str, rival: str, records: int = 90) -> OwnScores:
    """The rival is a little better on ten records, and as good on the others."""
    groups = list(range(records))
    if score == "accuracy":
        shared, other = (Outcomes([at < right for at in groups]) for right in (50, 60))
    else:
        better = 0.4 if score == "loss" else 0.6
        shared, other = (
            Outcomes([], score, [Part(first if at < 10 else 0.5, 1) for at in groups])
            for first in (0.5, better)
        )
    models = {"together": report(shared, groups), rival: report(other, groups)}
    models["together" if rival == "initial" else rival] |= compare_outcomes(
        shared, other, groups, rival
    )
    return OwnScores(**models, records=dict.fromkeys(models, records), is_recipe=True)


@pytest.mark.parametrize("score", SCORES)
def test_only_pairs_show_a_small_steady_lead_of_each_rival(score):
    alone, initial, tuned = (with_small_lead(score, one) for one in ("alone", "initial", "adapted"))
    assert gain.judge(alone).verdict is Verdict.BETTER_ALONE
    assert gain.judge(initial).verdict is Verdict.WORSE_THAN_BEFORE
    assert model_choice.find_lead(tuned, None).verdict is Verdict.GAINED
    assert gain.judge(unpair(alone)).verdict is Verdict.TOO_CLOSE
    assert gain.judge(unpair(initial)) is None
    assert not regression.compare_with_initial(unpair(initial), None).is_worse
    assert model_choice.find_lead(unpair(tuned), None).verdict is Verdict.TOO_CLOSE


def test_an_error_that_belongs_to_another_lead_is_ignored():
    row = with_small_lead("rougeL", "alone")
    stale = replace(row, alone={**row.alone, SHARED_LEAD: -0.02})
    assert gain.judge(stale) == gain.judge(unpair(row)) != gain.judge(row)


def test_all_together_are_tested_and_count_a_common_test_set_once():
    rows = {str(n): with_small_lead("micro_f1", "alone", n) for n in (40, 60)}
    overall = gain.judge_all(rows, None).overall
    margin = np.hypot(*(n * np.ptp(gain.judge(rows[str(n)]).interval) for n in (40, 60))) / 100
    assert (overall.verdict, overall.records) == (Verdict.BETTER_ALONE, 100)
    assert (overall.other, np.ptp(overall.interval)) == pytest.approx((0.52, margin))
    assert "as a mean over participants" in gain_text.describe(overall)
    copies = gain.judge_all(dict.fromkeys("abc", rows["40"]), None).overall
    assert copies.interval == pytest.approx(gain.judge(rows["40"]).interval)


def recipe_row(records=33, **models) -> Measured:
    return Measured(**models, records=dict.fromkeys(models, records), is_recipe=True)


TEXT = {"chrf": 40, "rougeL": 0.4, "loss": 1.5}


@pytest.mark.parametrize(
    ("metrics", "deciding"),
    [
        (TEXT | {"accuracy": 0.5, "field_f1": 0.8, "worst_field_f1": 0}, "field_f1"),
        (TEXT | {"accuracy": 0.5}, "accuracy"),
        (TEXT | {"accuracy": 0.03}, "rougeL"),
        ({"accuracy": 0.03, "loss": 2, "perplexity": 7.4}, "loss"),
        ({"micro_f1": 0.7, "macro_f1": 0.6, "loss": 0.1}, "micro_f1"),
        ({"accuracy": 0.7, "micro_f1": 0.8, "macro_f1": 0.6, "loss": 1}, "accuracy"),
        ({"accuracy": 0.03, "micro_f1": 0.03, "macro_f1": 0.01, "loss": 4}, "accuracy"),
        ({"accuracy": 0.03, "micro_f1": 0.5, "macro_f1": 0.3, "loss": 4}, "micro_f1"),
        ({"chrf": 40}, "chrf"),
    ],
)
def test_which_score_decides(metrics, deciding):
    found = gain.judge(recipe_row(alone=metrics, together=metrics))
    assert (found.criterion.metric, bool(found.interval)) == (deciding, True)


def test_all_together_are_not_judged_by_a_score_that_only_one_participant_has():
    fields = recipe_row(alone=TEXT | {"field_f1": 0.81}, together=TEXT | {"field_f1": 0.8})
    rows = {"north": fields, "south": recipe_row(20, alone=TEXT, together=TEXT)}
    overall = gain.judge_all(rows, None, totals=fields).overall
    assert (overall.criterion.metric, overall.verdict) == ("rougeL", Verdict.TOO_CLOSE)


def test_a_lower_chrf_is_not_held_against_the_shared_model():
    row = recipe_row(alone=TEXT | {"chrf": 42.4, "rougeL": 0.41}, together=TEXT)
    gains = gain.judge_all({"south": row}, None)
    assert gains.participants["south"].verdict is Verdict.TOO_CLOSE
    assert "chrf" not in str([gain_text.format_lines(gains, 5), gain_text.list_objections(gains)])


def test_an_initial_model_without_the_new_scores_still_shows_a_fall():
    later = {"field_f1": 0.2, "rougeL": 0.2}
    found = gain.judge(recipe_row(initial={"rougeL": 0.9}, alone=later, together=later))
    assert (found.verdict, found.criterion.metric) == (Verdict.WORSE_THAN_BEFORE, "rougeL")


def test_only_a_recipes_stored_scores_get_the_test():
    models = {"alone": {"loss": 1.5}, "together": {"loss": 1.51}}
    row = ParticipantScores(name="north", **models, records=dict.fromkeys(models, 33))
    recipe, script = (
        gain.judge_baselines(spec, Baselines(participants=[row]), None).participants["north"]
        for spec in (spec_with(**SFT), spec_with())
    )
    assert (recipe.verdict, script.verdict) == (Verdict.TOO_CLOSE, Verdict.BETTER_ALONE)
    assert (recipe.interval is None, script.interval is None) == (False, True)


@pytest.mark.stored
@pytest.mark.parametrize(
    ("recipe", "verdict"), [({"name": "SFT"}, Verdict.TOO_CLOSE), (None, Verdict.BETTER_ALONE)]
)
def test_a_sites_stored_result_gets_the_verdict_of_its_kind(tmp_path, recipe, verdict):
    models = {"alone": TEXT | {"chrf": 41}, "together": TEXT}
    stored = {"uid": "u", "round": 3, "digest": "d", "origin": {"name": "notes"}, "recipe": recipe}
    stored["figures"] = {"north": models | {"records": dict.fromkeys(models, 33)}}
    (tmp_path / final_models.RESULT_FILE).write_text(yaml.safe_dump(stored))
    assert final_models.read_result(tmp_path).figures["north"].judge(None).verdict is verdict


def test_the_last_lines_show_the_worst_field_and_the_comparison_with_the_initial_model():
    together = TEXT | {"field_f1": 0.8, "worst_field_f1": 0.125}
    rows = {"north": recipe_row(initial=TEXT | {"field_f1": 0}, together=together)}
    spec = spec_with(**SFT)
    gains = gain.judge_all(rows, spec)
    metric = closing_table.choose_metric(rows, gains, spec)
    text = "\n".join(closing_table.format_table(spec, rows, ["initial", "together"], gains, metric))
    assert metric == "field_f1"
    assert "better than before training" in text
    assert "worst_field_f1 is 0.125 at north" in text


def test_all_figures_of_a_checked_json_model_reach_the_status():
    names = [*contract.TEXT_METRICS, contract.TOOL_CALL_METRIC, *contract.JSON_METRICS]
    names += [*contract.MEMORIZATION_METRICS, *contract.COMPARISON_METRICS]
    metrics = dict.fromkeys(names, 0.5)
    reported = result_parsing.parse_metrics(clean_metrics(metrics))
    assert ParticipantScores(name="north", together=reported).together == metrics
    few = size_limit.select_metrics(spec_with(**SFT), select_scores(metrics), 3)
    assert few.keys() == {"field_f1", "accuracy", "rougeL"}
