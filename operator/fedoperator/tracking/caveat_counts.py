"""A model's caveats as numbers, for trackers and Prometheus; `verdicts.caveats` has the words."""

from fedoperator.verdicts.result import ModelScores


def count_caveats(scores: ModelScores) -> dict[str, int]:
    """A number for each kind of caveat, which is 0 unless `list_caveats` has that one."""
    # A status from before version 0.8.0 may only show that at least one evaluator is missing.
    missing = scores.coverage.missing if scores.coverage else int(bool(scores.missing_evaluators))
    return {
        "missing_evaluators": missing,
        "missing_updates": len(scores.absent),
        "worse_than_initial": int(scores.fall is not None),
        "not_compared": int(scores.uncompared_round is not None),
    }
