"""Collects what a model card says about a training; `fedtrain.cards` writes the card."""

from fedoperator.api.label_scores import LabelScores
from fedoperator.api.training import Training
from fedoperator.rounds.scores.totals import Totals
from fedoperator.verdicts import by_label, gain, gain_text, guarantee, memorization
from fedoperator.verdicts.result import focus_on_result
from fedtrain.contract import CHECKED_PARTICIPANTS, LabelSection, TrainingFacts, drop_memorization


def collect(training: Training, number: int) -> TrainingFacts:
    """The facts for the training's global model of the round `number`."""
    privacy = guarantee.describe_record(training)
    if training.status.result is not None and training.status.result.round == number:
        training = focus_on_result(training)
    spec, status, totals = training.spec, training.status, Totals.from_training(training)
    is_evaluated = status.evaluated_round == number
    metrics = drop_memorization(status.metrics) if is_evaluated else {}
    checked = memorization.count_checked(training, number)
    return TrainingFacts(
        name=training.name,
        privacy=privacy,
        metrics=metrics | ({CHECKED_PARTICIPANTS: checked} if checked else {}),
        bases={name: totals.describe(name) for name in metrics},
        hub=status.base.hub if status.base else None,
        commit=status.base.commit if status.base else None,
        system_prompt=spec.recipe.system_prompt if spec.recipe else None,
        settings=spec.recipe.describe_options() if spec.recipe else None,
        participants=sorted(spec.by_name),
        verdict=_list_choice_rows(training, number) + _list_verdict_rows(training, number),
        labels=_tabulate(status.label_scores) if is_evaluated and status.label_scores else None,
    )


def _list_choice_rows(training: Training, number: int) -> list[list[str]]:
    result, ranking = training.status.result, training.spec.ranking
    if result is None or ranking is None or result.round != number:
        return []
    choice = f"round {number} had the best {ranking.metric}, so that score is a little optimistic"
    rows = [["Chosen because", choice]]
    if result.missing_evaluators:
        rows.append(["Not evaluated by", result.missing_evaluators])
    return rows


def _list_verdict_rows(training: Training, number: int) -> list[list[str]]:
    baselines = training.status.baselines
    gains = gain.judge_training(training) if baselines and baselines.round == number else None
    if gains is None or gains.overall is None:
        return []
    rows = [[f"Verdict for {gain_text.ALL}", gain_text.describe(gains.overall)]]
    if gains.unknown:
        rows.append(["Not in that verdict", ", ".join(gains.unknown)])
    return rows


def _tabulate(scores: LabelScores) -> LabelSection:
    return LabelSection(
        title=by_label.TITLE,
        headers=list(by_label.list_headers(scores)),
        rows=[[str(cell) for cell in row] for row in by_label.list_rows(scores)],
        notes=list(by_label.list_notes(scores)),
    )
