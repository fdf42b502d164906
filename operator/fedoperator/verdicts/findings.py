"""What a model's totals hide: labels that nobody has tested, and what it reveals about records.

These are kept apart from the caveats, which go into model cards. Neither a card nor a site may
learn what the check of memorization has found. Views must escape these texts.
"""

from fedoperator.verdicts import by_label, memorization
from fedoperator.verdicts.caveats import list_caveats
from fedoperator.verdicts.result import ModelScores


def format_lines(scores: ModelScores) -> list[str]:
    """Lines for a terminal, which show a check whatever it has found."""
    found = [by_label.describe_untested(scores.label_scores), *memorization.format_check(scores)]
    return list(filter(None, found))


def list_warnings(scores: ModelScores) -> list[str]:
    """Only the sentences that someone should act on."""
    found = [by_label.describe_untested(scores.label_scores)]
    if memorization.needs_remedy(scores):
        found.append(f"Memorization: {memorization.summarize(scores)}.")
    return list(filter(None, found))


def list_with_caveats(scores: ModelScores) -> list[str]:
    """The caveats and the warnings as clauses, for a view that has only one line."""
    warnings = [text[0].lower() + text[1:].removesuffix(".") for text in list_warnings(scores)]
    return [*list_caveats(scores), *warnings]


def count_findings(scores: ModelScores) -> dict[str, int]:
    """Like `count_caveats`, but a kind is left out if nothing is known about it."""
    counts = {}
    if scores.label_scores is not None:
        counts["untested_labels"] = scores.label_scores.untested
    if scores.membership_risk is not None:
        counts["membership_risk"] = scores.membership_risk.participants
    return counts
