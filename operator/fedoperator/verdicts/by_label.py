"""Lays out the scores of each label for `fedtrain describe`, the report and the model card."""

from fedoperator.api.label_scores import LabelScores
from fedoperator.common.formatting import join_first

TITLE = "Scores by label"


def list_headers(scores: LabelScores) -> tuple[str, ...]:
    return "label", "precision", "recall", "F1", "entities" if scores.entities else "test records"


def list_rows(scores: LabelScores) -> list[tuple[str, ...]]:
    """A label without a test record has neither a recall nor an F1."""
    return [
        (
            one.label,
            f"{one.precision:.4f}",
            *(f"{value:.4f}" if one.support else "-" for value in (one.recall, one.f1)),
            str(one.support),
        )
        for one in scores.labels
    ]


def list_notes(scores: LabelScores) -> list[str]:
    return [note for note in (describe_untested(scores), describe_selection(scores)) if note]


def describe_selection(scores: LabelScores) -> str:
    """Say which labels are listed, or nothing if all are."""
    if len(scores.labels) >= scores.total:
        return ""
    return f"These are the {len(scores.labels)} of {scores.total} labels with the lowest F1."


def describe_untested(scores: LabelScores | None) -> str:
    """Say which labels the scores cannot speak for, or nothing if there are none."""
    if scores is None or not scores.untested:
        return ""
    names = [one.label for one in scores.labels if not one.support]
    if len(names) < scores.untested:
        names = [f"{scores.untested} of the labels"]
    return (
        f"No evaluator has a test record of {join_first(names, 5)}, so the scores do not show "
        f"whether the model finds {'it' if scores.untested == 1 else 'them'}."
    )
