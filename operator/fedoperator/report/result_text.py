"""Words which round is a training's result, for the report, `describe`, `diff` and `models`."""

from fedoperator.api.training import Training
from fedoperator.verdicts import better_round, result


def describe(training: Training) -> str:
    """`round 2, the best model by accuracy`, and what to know about it; "" without a model."""
    found, status, ranking = result.find_result(training), training.status, training.spec.ranking
    if found is None:
        return ""
    which = f"best model by {ranking.metric}" if status.result and ranking else "last model"
    parts = [f"round {found.round}, the {which}" + ("" if status.terminal else " so far")]
    if status.phase == "Failed":
        parts.append("the training has failed")
    if found.missing_evaluators:
        parts.append(f"not evaluated by {found.missing_evaluators}")
    if (better := better_round.find_better(training)) is not None:
        parts.append(better_round.describe(better))
    if status.terminal and (warning := result.describe_unranked(training)):
        parts.append(warning)
    return "; ".join(parts)
