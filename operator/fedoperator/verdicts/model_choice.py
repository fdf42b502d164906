"""Says who should take its fine-tuned model instead of the shared one. Views must escape this."""

from collections.abc import Callable, Mapping

from fedoperator.common.formatting import join_first, pluralize
from fedoperator.verdicts import gain, gain_text
from fedoperator.verdicts.fine_tuned import MAY_FORGET, OwnScores
from fedoperator.verdicts.gain import Gain, Verdict
from fedoperator.verdicts.main_metric import Goal
from fedoperator.verdicts.measured import Measured
from fedtrain.contract import (
    GROUP_SIZE,
    ONLY_ALONE_RIGHT,
    ONLY_RIVAL_RIGHT,
    ONLY_SHARED_RIGHT,
    SHARED_LEAD,
    SHARED_LEAD_ERROR,
    select_scores,
)

_MAX_NAMES = 5
_SWAPPED = {
    ONLY_RIVAL_RIGHT["adapted"]: ONLY_SHARED_RIGHT,
    ONLY_SHARED_RIGHT: ONLY_ALONE_RIGHT,
    SHARED_LEAD_ERROR: SHARED_LEAD_ERROR,
}


def find_lead(own: OwnScores, goal: Goal) -> Gain | None:
    """The fine-tuned model's lead over the shared one, by the metric that a verdict would use.

    A lead that may be chance has the verdict TOO_CLOSE.
    """
    pair = _swap_roles(own)
    found = gain.judge(pair, goal)
    if found is None or found.rival != "alone" or not found.is_ahead:
        return None
    before = gain.compare(pair, found.criterion, "initial")
    return None if before and before.is_behind else found


def _swap_roles(own: OwnScores) -> Measured:
    """The scores with the fine-tuned model as `together`, and the shared one as its rival."""
    records = dict(own.records)
    if "together" in records:  # both models are tested on these
        records["alone"] = records["together"]
    rival = select_scores(own.together)
    rival |= {new: own.adapted[old] for old, new in _SWAPPED.items() if old in own.adapted}
    if SHARED_LEAD in own.adapted:
        rival[SHARED_LEAD] = -own.adapted[SHARED_LEAD]
    rival[GROUP_SIZE] = max(own.group_size, own.adapted.get(GROUP_SIZE, 1))
    return Measured(
        initial=own.initial,
        alone=rival,
        together=select_scores(own.adapted),
        records=records,
        is_recipe=own.is_recipe,
    )


def advise(name: str, own: OwnScores, goal: Goal) -> str:
    """The advice for one participant, or "" unless its fine-tuned model leads."""
    lead = describe_lead(name, own, goal)
    return f"{lead} {MAY_FORGET}" if lead else ""


def describe_lead(name: str, own: OwnScores, goal: Goal) -> str:
    """A sentence with both scores, or "" unless the fine-tuned model leads."""
    lead = find_lead(own, goal)
    if lead is None:
        return ""
    if lead.verdict is Verdict.TOO_CLOSE:
        text = f"For {name}, the two models are too close to tell"
    else:
        text = f"For cases like its own, {name} should take its fine-tuned model"
    scores = f"{lead.together:.4g} fine-tuned against {lead.other:.4g} shared"
    text += f": {lead.criterion.metric} {scores}"
    if lead.interval is None:
        text += f" {gain_text.NOT_TESTED}"
    if (main := lead.objection) is not None:
        scores = f"{main.together:.4g} against {main.other:.4g}"
        text += f", but {main.criterion.metric} {scores} {gain_text.NOT_TESTED}"
    # The answers of Alone were paired with those of the shared model, not with these.
    unpaired = Measured(alone=select_scores(own.alone), together=own.adapted)
    alone = gain.compare(unpaired, lead.criterion, "alone")
    if alone is not None and alone.is_behind:
        text += f", although training alone scored {alone.other:.4g}"
    return f"{text}."


def list_advice(
    rows: Mapping[str, OwnScores], goal: Goal, offer: Callable[[str], str] | None = None
) -> list[str]:
    """Who need not take a fine-tuned model, the first few whose own leads, and how they get it.

    Args:
        offer: Returns the line that tells one participant how to get its model.
    """
    leads = {name: lead for name, own in rows.items() if (lead := find_lead(own, goal))}
    lines = []
    if others := [name for name, own in rows.items() if _has_both(own, goal) and name not in leads]:
        who = join_first(others, _MAX_NAMES)
        lines.append(f"These scores give {who} no reason to take a fine-tuned model.")
    if not leads:
        return lines
    clear_first = sorted(leads, key=lambda name: leads[name].verdict is Verdict.TOO_CLOSE)
    for name in clear_first[:_MAX_NAMES]:
        lines.append(describe_lead(name, rows[name], goal))
        if offer is not None:
            lines.append(offer(name))
    if more := len(clear_first[_MAX_NAMES:]):
        lines.append(f"The fine-tuned model also leads for {pluralize(more, 'more participant')}.")
    lines.append(MAY_FORGET)
    if offer is None:
        lines.append(
            "`fedtrain export` gives the shared model, and with `--adapted PARTICIPANT` a "
            "fine-tuned one; a site's own stays at the site."
        )
    return lines


def _has_both(own: OwnScores, goal: Goal) -> bool:
    """Whether the shared and the fine-tuned model have a score whose direction is known."""
    return gain.judge(Measured(alone=own.together, together=own.adapted), goal) is not None
