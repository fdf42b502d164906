"""Warns about settings for scores that are valid, but cannot take effect or would mislead."""

import math
from collections.abc import Iterator

from fedoperator.api import truncation
from fedoperator.api.training import TrainingSpec
from fedoperator.common.formatting import join_first, pluralize
from fedtrain.contract import ROUGE_METRICS, TEXT_METRICS, TOOL_CALL_METRIC

_GENERATED = ("chrf", *ROUGE_METRICS)
_REPORTED = (*TEXT_METRICS, TOOL_CALL_METRIC)
_HIGHEST = {"chrf": 100, "accuracy": 1, TOOL_CALL_METRIC: 1, **dict.fromkeys(ROUGE_METRICS, 1)}


def find_warnings(spec: TrainingSpec) -> Iterator[str]:
    yield from _warn_of_text_metrics(spec)
    yield from _warn_of_few_evaluations(spec)
    yield from _warn_of_truncation(spec)
    if spec.delivers_best and spec.model.earlier is not None and "Initial" not in spec.baselines:
        yield (
            "spec.result is Best, but the model of spec.model.from is never scored, so the result "
            "may be worse than it without a warning; add Initial to spec.evaluation.baselines"
        )
    if spec.delivers_best and spec.exchange.has_local_layers:
        field = "exclude" if spec.exchange.exclude else "include"
        yield (
            f"spec.result is Best, but spec.exchange.{field} leaves layers with the participants, "
            "who keep only their latest ones. An earlier round's model then lacks the layers that "
            "it was scored with; use Last, or save them in your script in every round"
        )


def _warn_of_few_evaluations(spec: TrainingSpec) -> Iterator[str]:
    if spec.evaluation is None or spec.rounds < 2:
        return
    every, patience = spec.evaluation.every, spec.stop.patience if spec.stop else None
    count = math.ceil(spec.rounds / every)
    cause = (
        f"with spec.evaluation.every: {every}, {spec.rounds} rounds have only "
        f"{pluralize(count, 'evaluation')}"
    )
    if count == 1 and spec.kept_best:
        field = "spec.result: Best" if spec.delivers_best else "spec.keep.best"
        yield f"{cause}, so {field} can only choose the last model; evaluate more often"
    if count == 1 and spec.stop is not None:
        yield f"{cause}, so spec.stop cannot end the training early; evaluate more often"
    # The first evaluation uses no patience, and the last one ends the training anyway.
    elif patience is not None and count < patience + 2:
        remedy = "evaluate more often" if every > 1 else "raise spec.rounds"
        yield (
            f"{cause}, but spec.stop.patience: {patience} needs {patience + 2} to end the training "
            f"early; {remedy}"
        )


def _warn_of_truncation(spec: TrainingSpec) -> Iterator[str]:
    if names := truncation.list_truncated(spec):
        figures = "scores and the check of memorization" if spec.memorization else "scores"
        cause, remedy = "pods: Resident", "set pods: PerRound"
        if spec.recipe is None:
            cause, remedy = "your own script", "choose an evaluator that has none"
        elif spec.exchange.has_local_layers:
            cause, remedy = "local layers", "exchange all layers"
        yield (
            f"{join_first(names, 3)}: with {cause}, the {figures} cover a model that is truncated "
            f"to adapterRank, not the one that is delivered; remove adapterRank, or {remedy}"
        )


def _warn_of_text_metrics(spec: TrainingSpec) -> Iterator[str]:
    recipe, stop = spec.recipe, spec.stop
    if recipe is None or not recipe.info.generates:
        return
    evaluates = spec.evaluation or spec.only_evaluates or spec.personalization
    if recipe.max_new_tokens and not evaluates:
        yield "spec.recipe.maxNewTokens has no effect without spec.evaluation; add one"
    for field, metric in (("stop", stop.metric if stop else None), ("keep", spec.keep.metric)):
        named = f"spec.{field}.metric is {metric}, which {recipe.name}"
        if metric in _GENERATED and not recipe.max_new_tokens:
            yield f"{named} reports only if it generates answers; set spec.recipe.maxNewTokens"
        elif metric and metric not in _REPORTED:
            yield f"{named} does not report; use one of {', '.join(_REPORTED)}"
    if stop and stop.target and (top := _HIGHEST.get(stop.metric)) and not 0 <= stop.target <= top:
        yield (
            f"spec.stop.target is {stop.target:g}, but {stop.metric} ranges from 0 to {top}; "
            "choose a target in that range"
        )
