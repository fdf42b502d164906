"""Two-sided 95% confidence intervals for the difference between two scores."""

import math

Z_95 = 1.959964
LOSSES = ("loss", "perplexity")
"""A recipe's scores that have no upper bound."""
_LOSS_SPREAD = 1.5


def compute_paired_interval(wins: float, losses: float, records: float) -> tuple[float, float]:
    """The bounds for a model's lead, if only it is right on `wins` of the same records, and only
    its rival on `losses`.

    This is the adjusted Wald interval of Bonett and Price (2012). With w = (wins + 1) / (n + 2) and
    l = (losses + 1) / (n + 2), it is w - l ± z √((w + l - (w - l)²) / (n + 2)).
    """
    won = (wins + 1) / (records + 2)
    lost = (losses + 1) / (records + 2)
    lead = won - lost
    margin = Z_95 * math.sqrt((won + lost - lead**2) / (records + 2))
    return max(-1.0, lead - margin), min(1.0, lead + margin)


def compute_lead_interval(metric: str, lead: float, error: float) -> tuple[float, float]:
    """The bounds for a lead with this standard error, within the range that it can have."""
    limit = math.inf if metric in LOSSES else 1.0
    return max(-limit, lead - Z_95 * error), min(limit, lead + Z_95 * error)


def includes_zero(interval: tuple[float, float]) -> bool:
    return interval[0] <= 0 <= interval[1]


def compute_interval(
    first: float, first_records: float, second: float, second_records: float
) -> tuple[float, float]:
    """The bounds for `first - second`, which are the shares of right answers among the records.

    This is Newcombe's hybrid score interval (Statistics in Medicine 17, 1998, method 10). With
    Wilson's intervals (l₁, u₁) and (l₂, u₂) for p₁ and p₂, it reaches √((p₁-l₁)² + (u₂-p₂)²) below
    p₁ - p₂, and √((u₁-p₁)² + (p₂-l₂)²) above it.

    It assumes independent errors. So it is too wide if the models tend to fail on the same records,
    as is usual, and up to √2 times too narrow if each fails where the other succeeds.
    """
    below, above = _measure_margins(first, first_records)
    other_below, other_above = _measure_margins(second, second_records)
    difference = first - second
    return difference - math.hypot(below, other_above), difference + math.hypot(above, other_below)


def compute_unpaired_interval(
    metric: str, first: float, first_records: float, second: float, second_records: float
) -> tuple[float, float]:
    """The bounds for `first - second`, if nothing is known about the single records.

    A mean of scores from 0 to 1 varies at most as much as a share of right answers. A loss has no
    such bound, so its standard deviation over the records is taken to be 1.5 times itself. Its
    own interval then reaches from l / k to l k, with k = exp(1.5 z / √n).
    """
    if metric in LOSSES:
        factor = math.exp(_LOSS_SPREAD * Z_95 / math.sqrt(first_records))
        other_factor = math.exp(_LOSS_SPREAD * Z_95 / math.sqrt(second_records))
        below = math.hypot(first - first / factor, second * other_factor - second)
        above = math.hypot(first * factor - first, second - second / other_factor)
        return first - second - below, first - second + above
    scale = 100 if metric == "chrf" else 1
    first, second = (min(max(score / scale, 0), 1) for score in (first, second))
    return compute_interval(first, first_records, second, second_records)


def _measure_margins(share: float, records: float) -> tuple[float, float]:
    """How far Wilson's score interval reaches below and above a share."""
    center = (records * share + Z_95**2 / 2) / (records + Z_95**2)
    half = Z_95 * math.sqrt(records * share * (1 - share) + Z_95**2 / 4) / (records + Z_95**2)
    return share - (center - half), center + half - share
