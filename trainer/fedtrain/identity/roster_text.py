"""Says in plain words what a participant agrees to by accepting a roster."""

import textwrap
from collections.abc import Iterator

from fedtrain.contract import judge_sealing
from fedtrain.identity.roster import Roster

_WIDTH = 100

_UNSEEN = (
    "A roster does not show who has each key, so ask which participants the coordinator hosts."
)

_OLD_VERSION = (
    "This roster has version 1: a dishonest coordinator can read your update by giving the others "
    "different tasks. For a new training, ask for a new roster."
)

_TOTALS = (
    "Your privacy ledger then keeps two totals of epsilon for each person:",
    "- The first applies as long as all of the above holds and one key holder is honest.",
    "- The second is larger. It applies if your updates can be read one by one, because both "
    "holders' keys leak or the honest holder loses its record of the sums that it has opened. It "
    "counts only your own noise, so it also applies if more participants collude.",
    "By accepting this roster, you decide that your privacy limit applies only to the first total. "
    "Each training still needs your consent, and its request shows both totals.",
)


def describe_roster(roster: Roster, width: int = _WIDTH) -> Iterator[str]:
    """The lines that an owner reads before accepting the roster."""
    if roster.is_rehearsal:
        yield "WARNING: This roster has throwaway keys from a rehearsal, so it protects nobody."
    if roster.holders:
        yield f"{len(roster.holders)} key holders: {', '.join(roster.holders)}"
        yield judge_sealing(roster.holders).explain()
        yield _UNSEEN
        if roster.colluders is None:  # otherwise, the terms of shared noise have the minimum
            yield f"Fewest updates in an opened sum: {roster.minimum}"
        if not roster.signs_tasks:
            yield _OLD_VERSION
    yield f"{len(roster.keys)} participants: {', '.join(roster.keys)}"
    if roster.colluders is not None:
        yield ""
        for text in (*_describe_sharing(roster, roster.colluders), *_TOTALS):
            indent = "  " if text.startswith("- ") else ""
            yield from textwrap.wrap(text, width, subsequent_indent=indent)
        yield ""


def describe_differences(old: Roster, new: Roster) -> Iterator[str]:
    """How `new` differs from the roster that it replaces. What protects less is a warning."""
    if added := [name for name in new.keys if name not in old.keys]:
        yield f"New participants: {', '.join(added)}"
    if removed := [name for name in old.keys if name not in new.keys]:
        yield f"No longer participants: {', '.join(removed)}"
    if changed := [name for name, key in new.keys.items() if old.keys.get(name, key) != key]:
        yield f"WARNING: Other keys for {', '.join(changed)}; ask them whether they made new ones."
    else:
        yield "Everybody who stays has the same key as before."
    if old.holders and not new.holders:
        yield "WARNING: No key holders any more, so the coordinator would see each of your updates."
    elif old.holders != new.holders:
        yield f"Key holders: {', '.join(new.holders)} (before: {', '.join(old.holders) or 'none'})"
    before, now = judge_sealing(old.holders), judge_sealing(new.holders)
    if new.holders and (before.trusted, now.trusted) == ("EitherHolder", "EveryHolder"):
        yield f"WARNING: There are now three key holders. {now.explain()}"
    if old.minimum != new.minimum:
        warning = "WARNING: " if new.minimum < old.minimum else ""
        yield f"{warning}Fewest updates in an opened sum: {new.minimum} (before: {old.minimum})"
    if old.colluders is None and new.colluders is not None:
        yield "WARNING: Shared noise is now allowed."
    elif old.colluders is not None and new.colluders is None:
        yield "Shared noise is no longer allowed."
    elif old.colluders is not None and new.colluders not in (None, old.colluders):
        warning = "WARNING: " if (new.colluders or 0) < old.colluders else ""
        yield f"{warning}Participants that may collude: {new.colluders} (before: {old.colluders})"
    if old.signs_tasks != new.signs_tasks:
        state = "now" if new.signs_tasks else "no longer"
        yield f"{'' if new.signs_tasks else 'WARNING: '}Signatures {state} cover the tasks."


def describe_attendance(roster: Roster) -> str:
    """Who has to take part in each round."""
    members = len(roster.keys)
    if roster.minimum == members:
        return f"Each round needs all {members} participants, so one absent site stops a round."
    return f"Each round needs both key holders and {roster.minimum} of the {members} participants."


def describe_colluders(colluders: int) -> str:
    """Whom the roster's `colluders` must count."""
    count = "1 participant" if colluders == 1 else f"{colluders} participants"
    return (
        f"up to {count} may collude. That counts any participant that tries to learn about your "
        "data, any whose key the coordinator has (a key holder, too), and any that might leave "
        "out its noise, which nobody can detect."
    )


def _describe_sharing(roster: Roster, colluders: int) -> Iterator[str]:
    others = roster.minimum - colluders
    part = "all" if others == 1 else f"1/{others}"
    yield (
        f"This roster allows shared noise. In a training that uses it, you add {part} of the noise "
        "(its variance) that the privacy budget needs, and rely on the others for the rest:"
    )
    yield (
        f"- Minimum: a sum is opened only if it has updates of at least {roster.minimum} of the "
        f"{len(roster.keys)} participants. {describe_attendance(roster)}"
    )
    yield f"- Colluders: {describe_colluders(colluders)}"
