"""Whether an owner's limit has room for a new training with local noise.

The task asks this before it counts its people, and a site asks it before it says that it is ready.
With shared noise, the rule is `shared.check_room`.
"""

from fedtrain.privacy import accounting
from fedtrain.privacy.ledger import Ledger, Limit
from fedtrain.privacy.ledger.shared import find_exceeded


def find_full_limit(known: Ledger, uid: str, budget: Limit) -> Limit | None:
    """A limit that leaves too little of the `budget`. `known` is the participant's own ledger."""
    if not (limits := known.limits_for(uid)):
        return None
    least = accounting.whole_budget_event(accounting.MIN_SHARE * budget.epsilon, budget.delta)
    return find_exceeded([*list_spent_by_others(known, uid), least], limits)


def list_spent_by_others(known: Ledger, uid: str) -> list[accounting.Event]:
    """What other trainings have spent, and what the site's other participants in this training are
    going to spend."""
    events = [event for one in known.site for event in one.events(lambda other: other != uid)]
    for other in known.others:
        entry = other.count_of(uid) or next(iter(other.lines_of(uid)), None)
        if entry is not None:
            events.append(accounting.whole_budget_event(entry.epsilon, entry.delta))
    return events
