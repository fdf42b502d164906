"""Words what is wrong with a model, alike in every view. Views must escape these texts."""

from fedoperator.common.formatting import join_first, pluralize
from fedoperator.verdicts.result import ModelScores

_MAX_NAMES = 3


def list_caveats(scores: ModelScores, *, is_public: bool = False) -> list[str]:
    """Clauses such as `not evaluated by south (Late)`. They name participants and quote scores, so
    they are not for sites. A text that `is_public`, like a card, does not say whose score fell."""
    found = []
    if scores.missing_evaluators:
        found.append(f"not evaluated by {scores.missing_evaluators}")
    if scores.truncated:
        names = join_first(scores.truncated, _MAX_NAMES)
        found.append(f"truncated to adapterRank for the evaluation by {names}")
    if scores.absent:
        found.append(f"trained without {join_first(scores.absent, _MAX_NAMES)}")
    if scores.missing_at_end:
        found.append(f"trained without {join_first(scores.missing_at_end, _MAX_NAMES)} at the end")
    if (fall := scores.fall) is not None:
        values = f"{fall.metric} {fall.value:.4g} against {fall.initial:.4g}"
        doubt = ", which may be chance" if fall.may_be_chance else ""
        found.append(f"worse than the initial model ({values}{doubt})")
    if scores.losers and (fall is None or fall.may_be_chance):
        found.append(_describe_losers(scores, is_public=is_public))
    if scores.uncompared_round is not None:
        found.append(f"not compared with round {scores.uncompared_round} (the evaluators changed)")
    return found


def _describe_losers(scores: ModelScores, *, is_public: bool) -> str:
    names = [one.name for one in scores.losers]
    who = pluralize(len(names), "participant") if is_public else join_first(names, _MAX_NAMES)
    doubt = "" if all(one.is_tested for one in scores.losers) else " (significance not tested)"
    return f"worse than the initial model for {who}{doubt}"


def count_caveats(scores: ModelScores, *, is_recipe: bool) -> dict[str, int]:
    """A number for each kind of caveat, which is 0 unless the model has that flaw. A recipe's fall
    counts only if it is significant."""
    has_fallen = scores.fall is not None and not (is_recipe and scores.fall.may_be_chance)
    # Without its coverage, a result only shows that at least one evaluator is missing.
    missing = scores.coverage.missing if scores.coverage else int(bool(scores.missing_evaluators))
    return {
        "missing_evaluators": missing,
        "missing_updates": len(scores.absent),
        "missing_at_end": len(scores.missing_at_end),
        "worse_than_initial": int(has_fallen),
        "worse_for_evaluators": len(scores.losers),
        "not_compared": int(scores.uncompared_round is not None),
        "truncated": int(bool(scores.truncated)),
    }
