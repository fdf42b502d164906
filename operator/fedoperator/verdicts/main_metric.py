"""Orders metrics by how much a training cares about them. The first is its main metric."""

import math
import re
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass

from fedoperator.api.metric_names import guess_less_is_better, normalize
from fedoperator.api.training import TrainingSpec
from fedoperator.verdicts import direction
from fedoperator.verdicts.measured import is_share
from fedtrain.contract import DECIDING_SCORES, FIELD_F1, TOOL_CALL_METRIC, VALID_JSON, select_scores

RARE = 0.1
"""Below this accuracy, exact matches say less than the loss, as they do for any free text."""

_USUAL = ("macro_f1", "f1", "auc", "chrf", "accuracy", "accuracies", "rougel", "loss")
"""Whoever reports F1, AUC or chrF beside accuracy does so because accuracy misleads them."""

_EXACT_MATCH = re.compile("(^|_)(acc|accuracy|exact_match)$")


@dataclass(frozen=True, slots=True)
class Criterion:
    """A metric by which two models are compared."""

    metric: str
    less_is_better: bool

    def describe(self) -> str:
        return f"{self.metric} ({direction.describe(self.less_is_better)})"


Goal = TrainingSpec | Criterion | None
"""What is known about a training's aim: its spec, or at a site only the result of `find_own`."""


def find_own(goal: Goal) -> Criterion | None:
    """The training's own metric: that of spec.stop, or else that of spec.keep."""
    if not isinstance(goal, TrainingSpec):
        return goal
    named = goal.stopping or goal.ranking
    return Criterion(named.metric, named.mode == "Min") if named else None


def find_criterion(name: str, goal: Goal) -> Criterion | None:
    """The metric with its direction, or None if that is too doubtful to base a verdict on."""
    if (own := find_own(goal)) is not None and own.metric == name:
        return own
    less = _guess_direction(name, goal)
    if isinstance(goal, TrainingSpec):
        if direction.is_contradicted(goal, name):
            return None
        less = goal.less_is_better(name) or less
    return None if less is None else Criterion(name, less)


def _is_recipe(goal: Goal) -> bool:
    return isinstance(goal, TrainingSpec) and goal.recipe is not None


def _guess_direction(name: str, goal: Goal) -> bool | None:
    """Whether less is better, by the name. What `valid_json` means is known only for a recipe."""
    if name == VALID_JSON and _is_recipe(goal):
        return False
    return guess_less_is_better(name)


def rank(models: Sequence[Mapping[str, float]], goal: Goal = None) -> list[str]:
    """The names of the models' metrics: the training's own, quality scores, losses, scores that
    say little, and then unknown names. Figures that are no scores are left out."""
    own = find_own(goal)
    preferred = (FIELD_F1, *_USUAL) if _is_recipe(goal) else _USUAL

    def find_place(name: str) -> tuple[bool, bool, bool, bool, bool, int, str]:
        words, less = normalize(name), _guess_direction(name, goal)
        usual = (n for n, word in enumerate(preferred) if f"_{words}".endswith(f"_{word}"))
        return (
            own is None or name != own.metric,
            less is None,
            is_weak(name, models) or name == TOOL_CALL_METRIC,  # calls may be a small part
            bool(less),
            words not in preferred,
            next(usual, len(preferred)),
            name,
        )

    return sorted({name for model in models for name in select_scores(model)}, key=find_place)


def list_tested(
    metrics: Mapping[str, float], from_counts: Container[str], spec: TrainingSpec
) -> list[str]:
    """The score by which the verdict will go, if that is known and the spec names no metric."""
    if find_own(spec) is not None or not spec.baselines:
        return []
    if spec.recipe is not None:
        deciding = choose_deciding(metrics, [metrics], spec)
        return [deciding.metric] if deciding else []
    counted = [name for name in metrics if name in from_counts and is_share(name)]
    return [name for name in counted if not is_weak(name, [metrics])]


def choose_deciding(
    names: Container[str], models: Sequence[Mapping[str, float]], goal: Goal
) -> Criterion | None:
    """The score among `names` by which a recipe's verdict goes. If a site has kept all of
    `DECIDING_SCORES` to itself, that is the main one of the others."""
    # With one label for each record, micro-F1 is only another name for the accuracy.
    is_single_label = "micro_f1" in names and _equals_accuracy("micro_f1", models)
    telling = [name for name in DECIDING_SCORES if is_single_label or not is_weak(name, models)]
    for name in (*telling, *rank(models, goal)):
        if name in names and (criterion := find_criterion(name, goal)):
            return criterion
    return None


def choose_after_accuracy(
    names: Container[str], models: Sequence[Mapping[str, float]], goal: Goal
) -> Criterion | None:
    """The deciding score among `names` that can show how bad the wrong answers are, if any."""
    later = DECIDING_SCORES[DECIDING_SCORES.index("accuracy") + 1 :]
    name = next((one for one in later if one in names), None)
    if name is None or _equals_accuracy(name, models):
        return None
    # If most answers are right, a few records make up the loss, which then varies far more than
    # the unpaired interval assumes.
    if is_loss(name) and any(model.get("accuracy", 0) >= 0.5 for model in models):
        return None
    return find_criterion(name, goal)


def _equals_accuracy(name: str, models: Sequence[Mapping[str, float]]) -> bool:
    return all(math.isclose(model.get("accuracy", 0), model.get(name, 0)) for model in models)


def select_main_and_loss(ranked: Sequence[str]) -> list[str]:
    """Of the result of `rank`, the names that a short view shows."""
    losses = [name for name in ranked if is_loss(name)]
    return list(dict.fromkeys([*ranked[:1], *losses[:1]]))


def is_loss(name: str) -> bool:
    return "loss" in normalize(name).split("_")


def is_weak(name: str, models: Sequence[Mapping[str, float]]) -> bool:
    """Whether a metric is an accuracy of single tokens, or one that is rare for all models."""
    words = normalize(name)
    if not _EXACT_MATCH.search(words):
        return False
    return "token" in words or all(model.get(name, 0) < RARE for model in models)
