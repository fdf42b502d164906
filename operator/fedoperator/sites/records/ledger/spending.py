"""States a training's privacy for the site's model card. The figure comes from the ledger, because
the coordinator can put any budget into a task."""

from collections.abc import Sequence
from dataclasses import fields
from pathlib import Path

from fedoperator.api.guarantee import Exposure
from fedoperator.common.formatting import pluralize
from fedoperator.sites.records.ledger import spent
from fedoperator.verdicts import guarantee
from fedtrain.cards.model_card import NOT_GUARANTEED
from fedtrain.contract import describe_shared_noise
from fedtrain.privacy import ledger

NO_BUDGET = "none"


def judge(shared: Sequence[ledger.SharedUpdate], exposure: Exposure | None) -> guarantee.Guarantee:
    """The verdict on a training in a ledger, given its updates with shared noise, if any."""
    if not shared:
        return guarantee.judge(exposure, None)
    terms = {field.name: getattr(shared[0], field.name) for field in fields(guarantee.SharedSteps)}
    return guarantee.judge(exposure, guarantee.SharedSteps(**terms))


def describe(
    root: Path, site: str, uid: str, claimed: str | None, exposure: Exposure | None = None
) -> str:
    """What the training `uid` has spent at `site`, in `root`. `claimed` is what its last task
    said, which counts only if it had no budget: a stored ledger may lack such trainings."""
    try:
        ledgers = list(spent.read_all(root).values())
    except ledger.LedgerError, OSError:
        return "unknown, because the site's ledger cannot be read"
    parts = [part for known in ledgers for part in known.site]
    is_unbounded = any(one.uid == uid and one.training for part in parts for one in part.unbounded)
    if is_unbounded or claimed == NO_BUDGET:
        return NO_BUDGET
    lines = [line for part in parts for line in part.lines_of(uid)]
    shared = [update for part in parts for update in part.shared_of(uid)]
    if not lines and not shared:
        return "unknown, because the site's ledger has no update of this training"
    # The parts of a ledger are about the same people, and different ledgers about different ones.
    delta = (lines or shared)[0].delta
    most = max(known.site_epsilon(delta, uid) for known in ledgers)
    epsilon = f"epsilon {ledger.format_epsilon(most)}"
    if predictable := sum(line.uid == uid for part in parts for line in part.predictable_lines):
        return (
            f"{NOT_GUARANTEED}: {predictable} of {pluralize(len(lines), 'update')} from the site "
            f"{site} had predictable noise from a fedtrain before 0.3.0, so the {epsilon} in its "
            f"ledger, with delta {delta:g}, does not hold"
        )
    # An export passes this text on to readers elsewhere, so it names the site.
    stated = f"{epsilon} for each person at the site {site}, with delta {delta:g}"
    if not shared:
        return stated
    condition = describe_shared_noise(min(update.colluders for update in shared))
    worst = max((known.totals(delta, uid) for known in ledgers), key=lambda both: both.unsealed)
    stated = judge(shared, exposure).qualify_record(f"{stated}; {condition}")
    return f"{stated}; if both key holders' keys leak: {worst.format_unsealed()}"
