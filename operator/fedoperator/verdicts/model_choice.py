"""Says who should take its fine-tuned model instead of the shared one. Views must escape this."""

from collections.abc import Mapping
from dataclasses import replace

from fedoperator.common.formatting import join_first, pluralize
from fedoperator.verdicts import gain, gain_text
from fedoperator.verdicts.fine_tuned import OwnScores
from fedoperator.verdicts.gain import Gain, Verdict
from fedoperator.verdicts.main_metric import Goal
from fedoperator.verdicts.measured import Measured

_MAX_NAMES = 5


def find_lead(own: OwnScores, goal: Goal) -> Gain | None:
    """The fine-tuned model's lead over the shared one, by the metric that a verdict would use.

    It need not be significant, because a participant with few test records must choose too.
    """
    records = dict(own.records)
    if "together" in records:  # both models are tested on these
        records["alone"] = records["together"]
    pair = Measured(initial=own.initial, alone=own.together, together=own.adapted, records=records)
    found = gain.judge(pair, goal)
    if found is None or found.rival != "alone" or not found.is_ahead or found.objection:
        return None
    before = gain.compare(pair, found.criterion, "initial")
    return None if before and before.is_behind else found


def advise(name: str, own: OwnScores, goal: Goal) -> str:
    """A sentence for one participant, or "" unless its fine-tuned model leads."""
    lead = find_lead(own, goal)
    if lead is None:
        return ""
    text = (
        f"For cases like its own, {name} should take its fine-tuned model: "
        f"{lead.criterion.metric} {lead.together:.4g} against {lead.other:.4g} shared"
    )
    if lead.interval is None:
        text += f" {gain_text.NOT_TESTED}"
    elif lead.verdict is Verdict.TOO_CLOSE:
        text += " (which may be chance)"
    alone = gain.compare(replace(own, together=own.adapted), lead.criterion, "alone")
    if alone is not None and alone.is_behind:
        text += f", although training alone scored {alone.other:.4g}"
    return f"{text}."


def list_advice(rows: Mapping[str, OwnScores], goal: Goal) -> list[str]:
    """Who need not take a fine-tuned model, the first few who should, and how they get theirs."""
    names = [name for name, own in rows.items() if find_lead(own, goal)]
    lines = []
    if others := [name for name, own in rows.items() if _has_both(own, goal) and name not in names]:
        who = join_first(others, _MAX_NAMES)
        lines.append(f"These scores give {who} no reason to take a fine-tuned model.")
    if not names:
        return lines
    lines += [advise(name, rows[name], goal) for name in names[:_MAX_NAMES]]
    if more := len(names[_MAX_NAMES:]):
        lines.append(f"So should {pluralize(more, 'more participant')}.")
    lines.append(
        "To get such a model, run `fedtrain export` with `--adapted PARTICIPANT`; "
        "a site already has its own."
    )
    return lines


def _has_both(own: OwnScores, goal: Goal) -> bool:
    """Whether the shared and the fine-tuned model have a score whose direction is known."""
    return gain.judge(Measured(alone=own.together, together=own.adapted), goal) is not None
