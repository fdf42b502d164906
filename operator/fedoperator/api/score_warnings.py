"""Warns about settings for the scores of generated text that are valid, but cannot take effect."""

from collections.abc import Iterator

from fedoperator.api.training import TrainingSpec
from fedtrain.contract import ROUGE_METRICS, TEXT_METRICS, TOOL_CALL_METRIC

REASON = "ScoreSettings"
_GENERATED = ("chrf", *ROUGE_METRICS)
_REPORTED = (*TEXT_METRICS, TOOL_CALL_METRIC)
_HIGHEST = {"chrf": 100, "accuracy": 1, TOOL_CALL_METRIC: 1, **dict.fromkeys(ROUGE_METRICS, 1)}


def find_warnings(spec: TrainingSpec) -> Iterator[str]:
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
