"""Says why the hub has died, for as long as the next one may die of the same cause.

A new hub passes its own checks even if the next upload will fill the volume again, or exhaust its
memory. So the failure stands until the round has left the phase in which it happened.
"""

from fedoperator.api import reasons
from fedoperator.api.reasons import Trait
from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import HubFailure, RoundStatus
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import NODE_PRESSURE, POD_DELETED, WorkloadStatus


def record_failure(context: Context, rnd: FederatedRound) -> FederatedRound:
    """Note why the hub is gone. Call this once, when the round asks for the next one."""
    hub = _find_last_hub(context, rnd)
    if hub is None or hub.failure is None or hub.problem is None:
        return rnd
    reason, status = hub.problem.reason, rnd.status
    if reasons.has_trait(reason, Trait.PASSES) or reason in (POD_DELETED, NODE_PRESSURE):
        return rnd
    earlier = find_failure(status)
    failure = HubFailure(
        reason=reason[:80],
        message=hub.problem.message[:1500],
        count=earlier.count + 1 if earlier else 1,
        phase=status.phase,
    )
    return rnd.with_status(hub_failure=failure)


def find_failure(status: RoundStatus) -> HubFailure | None:
    """The failure that no hub has got past yet."""
    failure = status.hub_failure
    return failure if failure is not None and failure.phase == status.phase else None


def describe(failure: HubFailure) -> str:
    times = "" if failure.count == 1 else f" {failure.count} times"
    return f"the hub has died{times}, and is replaced: {failure.message or failure.reason}"


def _find_last_hub(context: Context, rnd: FederatedRound) -> WorkloadStatus | None:
    """The Job of the hub that has just ended, rather than an older one that is kept for its log."""
    hub, prepare = context.last_hub, rnd.status.prepare
    if hub is None or context.has_hub:
        return None
    if prepare is not None:
        return (
            hub if (hub.key.round, hub.key.attempt) == (rnd.spec.round, prepare.attempt) else None
        )
    return hub if context.clamp(hub.ended_at) >= context.clamp(rnd.status.started_at) else None
