"""Words the verdicts on who gained. The texts contain metrics' names, so views must escape them."""

from collections.abc import Collection
from typing import Literal

from fedoperator.api.metric_names import guess_less_is_better
from fedoperator.common.formatting import join_names, pluralize
from fedoperator.verdicts import direction
from fedoperator.verdicts.constant_answer import ConstantAnswer
from fedoperator.verdicts.fine_tuned import MAY_FORGET
from fedoperator.verdicts.gain import Gain, Gains, Verdict
from fedoperator.verdicts.interval import LOSSES
from fedoperator.verdicts.remedies import Remedy

ALL = "all together"
UNTESTED = (
    "A difference may be chance if its significance was not tested, which for a script is possible "
    "only with an accuracy over a known number of test records."
)
NOT_TESTED = "(significance not tested)"
UNKNOWN_DIRECTION = "It is not known whether more or less of these scores is better."
_CONSTANT = "always answering the most common label"
_WITHHELD = f"the model does not clearly beat {_CONSTANT}"
_REMEDIES = {
    Remedy.EQUAL_WEIGHTS: "`weight: {by: Uniform}` to give small participants an equal say",
    Remedy.FINE_TUNING: "`personalization: {fineTune: {}}` to give each a fine-tuned model",
}


def name_verdict(gain: Gain) -> str:
    name = name_outcome(gain)
    return name if gain.interval else f"{name} {NOT_TESTED}"


def name_outcome(gain: Gain) -> str:
    """The verdict alone, for a view that says elsewhere whether it was tested."""
    if gain.verdict is Verdict.GAINED and gain.rival == "initial":
        return "better than before training"  # only beating Alone is a gain
    return gain.verdict.value


def describe_evidence(gain: Gain) -> str:
    """The two scores, the number of test records and the interval."""
    count = f"{gain.records:,}" if gain.records else "an unknown number of"
    text = f"{_describe_scores(gain)}, on {count} test records"
    if gain.is_equal_mean:
        text += ", with each participant counting equally"
    if gain.is_record_mean:
        text += ", as a mean over participants by test records"
    if gain.interval and gain.criterion.metric in LOSSES:
        text += f"; 95% interval {gain.interval[0]:+.3g} to {gain.interval[1]:+.3g}"
    elif gain.interval:
        low, high = map(_format_points, gain.interval)
        text += f"; 95% interval {low} to {high} points"
    if gain.is_withheld:
        text += f"; but {_WITHHELD}"
    if gain.objection:
        conjunction = "and" if gain.is_withheld else "but"
        text += f"; {conjunction} {_describe_scores(gain.objection)} {NOT_TESTED}"
    less = gain.criterion.less_is_better
    if guess_less_is_better(gain.criterion.metric) not in (None, less):
        text += f"; the training says that {direction.describe(less)}, despite the metric's name"
    return text


def describe(gain: Gain) -> str:
    return f"{name_verdict(gain)}: {describe_evidence(gain)}"


def describe_constant(found: ConstantAnswer) -> str:
    """The accuracies, and the mean recall too if they do not settle the matter."""
    own = f"The shared model's accuracy is {found.accuracy:.4g}"
    text = f"{own}, and {_CONSTANT} scores {found.share:.4g}."
    if found.beats_share:
        return text
    relation = "clearly beats" if found.beats_chance else "does not clearly beat"
    recall = f"The model's mean recall of {found.recall:.4g}"
    return f"{text} {recall} {relation} chance ({found.chance:.4g})."


def summarize(gains: Gains, over: str = "") -> str:
    """`2 of 3 participants gained`. Without the baseline Alone, only a loss can be known."""
    found = gains.participants.values()
    unknown = f"; {len(gains.unknown)} without a verdict" if gains.unknown else ""
    if all(one.verdict is Verdict.WORSE_THAN_BEFORE for one in found):
        counted = list(found)
        text = f"Worse than before training for {pluralize(len(found), 'participant')}"
    elif all(one.rival == "initial" for one in found):
        counted = []
        text = f"Not clearly better than before training for {pluralize(len(found), 'participant')}"
    elif all(one.verdict is Verdict.TOO_CLOSE for one in found):
        counted = list(found)
        text = "Too close to tell" + (f" who gained{over}" if over else "")
        if gains.overall and gains.overall.verdict is not Verdict.TOO_CLOSE:
            return f"{text} for each participant; {ALL}: {name_verdict(gains.overall)}{unknown}"
        if any(one and one.is_withheld for one in (*found, gains.overall)):
            return f"{text}, because {_WITHHELD}{unknown}"
        if gains.overall and gains.overall.records:
            text += f" on {gains.overall.records:,} test records"
    else:
        counted = [one for one in found if one.verdict is Verdict.GAINED]
        everybody = pluralize(len(found) + len(gains.unknown), "participant")
        text = f"{len(counted)} of {everybody} gained{over}"
    counted = counted or list(found)
    if untested := sum(one.interval is None for one in counted):
        some = f"(significance not tested for {untested})"
        text += f" {NOT_TESTED if untested == len(counted) else some}"
    return text + unknown


def list_objections(gains: Gains) -> list[str]:
    """What untested metrics say against the shared model, to be shown beside its command."""
    found = [(name, one.objection) for name, one in gains.participants.items()]
    return [f"For {name}, {_describe_scores(one)} {NOT_TESTED}." for name, one in found if one][:5]


def list_rows(gains: Gains, limit: int) -> list[tuple[str, Gain]]:
    """The `limit` participants that are worst off, and if there are several, all together."""
    rows = list(gains.participants.items())[:limit]
    return [*rows, (ALL, gains.overall)] if gains.overall and len(gains.participants) > 1 else rows


def list_notes(gains: Gains, limit: int, *, explains_tests: bool = True) -> list[str]:
    """What the rows leave out."""
    found, notes = gains.participants.values(), []
    if gains.constant:
        notes.append(describe_constant(gains.constant))
    if len(found) > limit:
        notes.append(f"Not listed: {pluralize(len(found) - limit, 'more participant')}.")
    if gains.unknown:
        notes.append(f"Could not be compared: {join_names(gains.unknown, 5)}.")
    if gains.overall is None and len(found) > 1:
        notes.append("There is no verdict for all together.")
    if explains_tests and any(one.interval is None or one.objection for one in found):
        notes.append(UNTESTED)
    if gains.remedies:
        settings = ", or ".join(_REMEDIES[remedy] for remedy in gains.remedies)
        notes.append(f"In the next training, try {settings}.")
    if Remedy.FINE_TUNING in gains.remedies:
        notes.append(MAY_FORGET)
    return notes


def format_lines(gains: Gains, limit: int) -> list[str]:
    """A paragraph for a terminal. If nobody has a verdict, it has at most the constant answer."""
    if not gains.participants:
        return [describe_constant(gains.constant)] if gains.constant else []
    rows = list_rows(gains, limit)
    width = max(len(name) for name, _ in rows)
    lines = [f"  {name:<{width}}  {describe(one)}" for name, one in rows]
    return ["", f"Verdict: {summarize(gains)}", *lines, *list_notes(gains, limit)]


def choose_tone(found: Collection[Gain]) -> Literal["good", "plain", "warn"]:
    """A page shows green only for gains that passed the test."""
    if any(one.is_worse or one.objection for one in found):
        return "warn"
    is_sure = all(one.verdict is Verdict.GAINED and one.interval for one in found)
    return "good" if is_sure else "plain"


def _format_points(bound: float) -> str:
    """Percentage points, never rounded to a zero that would contradict the verdict."""
    return f"{100 * bound:+.1f}" if abs(bound) >= 0.001 else f"{100 * bound:+.1g}"


def _describe_scores(gain: Gain) -> str:
    rival = "alone" if gain.rival == "alone" else "before training"
    return f"{gain.criterion.metric} {gain.together:.4g} against {gain.other:.4g} {rival}"
