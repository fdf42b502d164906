"""Collects what a model card says about a training; `fedtrain.cards` writes the card."""

from collections.abc import Iterable
from dataclasses import replace

from fedoperator.api.label_scores import LabelScores
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.scores.totals import Totals
from fedoperator.verdicts import by_label, gain, gain_text, guarantee, memorization
from fedoperator.verdicts.caveats import list_caveats
from fedoperator.verdicts.result import ModelScores, find_scores
from fedtrain.contract import (
    CHECKED_PARTICIPANTS,
    NO_PRIVACY,
    LabelSection,
    TrainingFacts,
    select_scores,
)


def collect(
    training: Training, number: int, rounds: Iterable[FederatedRound] = ()
) -> TrainingFacts:
    """The facts for the global model of the round `number`. For `rounds`, see `find_scores`."""
    spec = training.spec
    scores = find_scores(training, number, rounds)
    metrics, totals = select_scores(scores.metrics), Totals.from_scores(scores)
    checked = memorization.count_checked(training, number)
    verdict = _list_choice_rows(training, number) + _list_verdict_rows(spec, scores)
    if scores.constant:
        verdict.append(["Most common label", gain_text.describe_constant(scores.constant)])
    if caveats := list_caveats(scores, is_public=True):
        verdict.append(["Caveat", "; ".join(caveats)])
    return replace(
        _collect_settings(training),
        privacy=guarantee.describe_record(training),
        metrics=metrics | ({CHECKED_PARTICIPANTS: checked} if checked else {}),
        bases={name: totals.describe(name) for name in metrics},
        verdict=verdict,
        labels=_tabulate(scores.label_scores) if scores.label_scores else None,
    )


def collect_adapted(training: Training) -> TrainingFacts:
    """The facts for a fine-tuned model, which has neither the shared one's scores nor its
    guarantee."""
    return replace(_collect_settings(training), privacy=NO_PRIVACY)


def _collect_settings(training: Training) -> TrainingFacts:
    spec, status = training.spec, training.status
    return TrainingFacts(
        name=training.name,
        hub=status.base.hub if status.base else None,
        commit=status.base.commit if status.base else None,
        system_prompt=spec.recipe.system_prompt if spec.recipe else None,
        settings=spec.recipe.describe_options() if spec.recipe else None,
        participants=sorted(spec.by_name),
    )


def _list_choice_rows(training: Training, number: int) -> list[list[str]]:
    result, ranking = training.status.result, training.spec.ranking
    if result is None or ranking is None or result.round != number:
        return []
    choice = f"round {number} had the best {ranking.metric}, so that score is a little optimistic"
    return [["Chosen because", choice]]


def _list_verdict_rows(spec: TrainingSpec, scores: ModelScores) -> list[list[str]]:
    gains = gain.judge_baselines(spec, scores.baselines, scores.constant)
    if gains.overall is None:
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
