"""Blocks a sealed training once too many of its key holders have been restored from a backup.

Such a holder may have forgotten which sums it has opened, so it opens no more in this training. Its
site tells the gateway at once, so that nobody spends privacy budget on a round that cannot end.
"""

from fedoperator.api.round_status import RoundStatus
from fedoperator.api.training import Training
from fedoperator.common.formatting import join_names
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import KEY_HOLDER_RESTORED, Problem
from fedoperator.rounds.privacy import secagg


def needs_sites(training: Training) -> bool:
    """Whether the training is under way, and has a key holder at a site."""
    spec = training.spec
    return not training.status.terminal and any(map(spec.site_for, spec.key_holders))


def find_blocker(context: Context, status: RoundStatus) -> Problem | None:
    """Why the sum of this round, or of the next if it is over, can never be opened."""
    spec, restored = context.spec, _list_restored(context, status)
    openings = () if status.is_over else status.openings
    if not restored or secagg.can_open_without(spec, openings, restored):
        return None
    sites = sorted({spec.site_for(name) or name for name in restored})
    flags = " ".join(f"--replace {site}" for site in sites)
    message = (
        f"too few key holders remain, because {join_names(restored, 3)} can open no more sums "
        "after a restore from a backup; continue from the last model in a new training with "
        f"`fedtrain site invite {flags} --from EARLIER --to FILE`, where EARLIER is its --out "
        "directory, or its name on a cluster"
    )
    return Problem(reason=KEY_HOLDER_RESTORED, message=message)


def stop_training(status: RoundStatus) -> RoundStatus:
    """Drop the participants that would go on training for such a round."""
    participants = []
    for task in status.participants:
        if task.is_open:
            task = task.with_state("Dropped", KEY_HOLDER_RESTORED, "too few key holders remain")
        participants.append(task)
    return status.replace(participants=participants, not_before=None)


def _list_restored(context: Context, status: RoundStatus) -> list[str]:
    # A refused opening shows the restore even to an operator that may not read the sites.
    restored = {task.name for task in status.openings if task.reason == KEY_HOLDER_RESTORED}
    for name in context.spec.key_holders:
        site = (context.sites or {}).get(context.spec.site_for(name) or "")
        record = None if site is None else site.find_training(context.training.uid)
        if record is not None and record.is_restored:
            restored.add(name)
    return sorted(restored)
