"""The reasons why a site does not start a task. Code decides by a blocker's reason, never by its
message, except for `read`, which converts the sentences of agents before 0.5.0."""

import enum
import re
from collections.abc import Iterable, Sequence

from fedoperator.api.consent_status import BLOCKERS_LIMIT, Blocker, ConsentStatus, MissingTraining
from fedoperator.api.status_text import NOT_ANSWERED

_TEXT_LIMIT = 2000


class Reason(enum.StrEnum):
    # The consent does not cover the task, so the owner must answer.
    UNANSWERED = "Unanswered"
    REFUSED = "Refused"
    NEW_TRAINING = "NewTraining"
    EXPIRED = "Expired"
    NOT_COVERED = "NotCovered"
    SCRIPTS_CHANGED = "ScriptsChanged"
    RESTORED = "Restored"
    INVALID_CONSENT = "InvalidConsent"
    INVALID_REQUEST = "InvalidRequest"
    # It does, but the site is not ready.
    SETTING_NEEDED = "SettingNeeded"
    ROSTER_NOT_ACCEPTED = "RosterNotAccepted"
    ROSTER_MISMATCH = "RosterMismatch"
    UNFIT_FOR_SHARED_NOISE = "UnfitForSharedNoise"
    LEDGER_UNREADABLE = "LedgerUnreadable"
    LEDGER_INCOMPLETE = "LedgerIncomplete"
    LIMIT_NEEDED = "LimitNeeded"
    NO_BUDGET = "NoBudget"
    NO_ROOM = "NoRoom"
    FIRST_TASK_FAILS = "FirstTaskFails"
    UNKNOWN = "Unknown"


OPEN_QUESTIONS = (Reason.UNANSWERED, Reason.REFUSED, Reason.NEW_TRAINING, Reason.EXPIRED)
"""The reasons that end as soon as the owner allows the training."""

CHANGED_REQUESTS = (Reason.NOT_COVERED, Reason.SCRIPTS_CHANGED, Reason.RESTORED)
"""Those that end when the owner allows the request as it is now."""

_WITHOUT_CONSENT = (
    *OPEN_QUESTIONS,
    *CHANGED_REQUESTS,
    Reason.INVALID_CONSENT,
    Reason.INVALID_REQUEST,
)


def build(
    reason: Reason,
    message: str,
    remedy: str | None = None,
    *,
    details: Iterable[str] = (),
    missing: MissingTraining | None = None,
) -> Blocker:
    """A blocker whose texts fit a status. Only `message` may leave the site, so it must not quote
    spec.give, a file or a ledger."""
    return Blocker(
        reason=reason.value,
        message=message[:_TEXT_LIMIT],
        remedy=remedy and remedy[:_TEXT_LIMIT],
        details=[detail[:_TEXT_LIMIT] for detail in details][:BLOCKERS_LIMIT],
        missing=missing,
    )


UNANSWERED = build(Reason.UNANSWERED, NOT_ANSWERED)
ROSTER_NOT_ACCEPTED = build(
    Reason.ROSTER_NOT_ACCEPTED,
    "the data owner has not accepted the roster yet",
    "compare it with the other members on the web page, or with `fedtrain site roster`",
)


def lack_consent(blockers: Iterable[Blocker]) -> bool:
    """Whether a task must not even go on running. Other blockers only keep it from starting."""
    return any(blocker.reason in _WITHOUT_CONSENT for blocker in blockers)


def list_lines(blockers: Iterable[Blocker]) -> list[str]:
    """Everything that the blockers tell the owner."""
    lines = []
    for blocker in blockers:
        lines += [blocker.message, *blocker.details]
        if blocker.remedy:
            lines.append(blocker.remedy)
    return lines


def find_missing(blockers: Iterable[Blocker]) -> MissingTraining | None:
    """The training that the owner is asked to charge to the ledger, if any."""
    return next((blocker.missing for blocker in blockers if blocker.missing), None)


def read(status: ConsentStatus) -> list[Blocker]:
    """The blockers in a status. Older agents and CRDs have only `refusals`."""
    return status.blockers or _convert(status.refusals)


_RELEASED_PREFIXES = {
    "the data owner has not answered": Reason.UNANSWERED,
    "the data owner has refused": Reason.REFUSED,
    "training:": Reason.NEW_TRAINING,
    "this is a new training of the same name": Reason.NEW_TRAINING,
    "until:": Reason.EXPIRED,
    "the data owner has not accepted the roster yet": Reason.ROSTER_NOT_ACCEPTED,
    "compare it with the other members on the web page": Reason.ROSTER_NOT_ACCEPTED,
    "the data owner has set a privacy limit, and the task has no": Reason.NO_BUDGET,
}
_RELEASED_GAP = "the site's privacy ledger lacks earlier trainings"
_RELEASED_CHARGE = re.compile(
    r"`fedtrain privacy charge (?P<uid>\S+) --participant (?P<participant>\S+) "
    r"--name (?P<name>\S+) --epsilon (?P<epsilon>[-+.e\d]+) --delta (?P<delta>[-+.e\d]+)"
    r"(?P<shared> --shared-noise)? --folder "
)


def _convert(refusals: Sequence[str]) -> list[Blocker]:
    # Other lines may quote the coordinator, so a command counts only in this place.
    if len(refusals) >= 2 and refusals[-2] == _RELEASED_GAP:
        *others, message, remedy = refusals
        gap = build(Reason.LEDGER_INCOMPLETE, message, remedy, missing=_parse_charge(remedy))
        return [*map(_convert_line, others), gap]
    return [_convert_line(line) for line in refusals]


def _convert_line(line: str) -> Blocker:
    for prefix, reason in _RELEASED_PREFIXES.items():
        if line.startswith(prefix):
            return build(reason, line)
    return build(Reason.UNKNOWN, line)


def _parse_charge(remedy: str) -> MissingTraining | None:
    if (found := _RELEASED_CHARGE.search(remedy)) is None:
        return None
    return MissingTraining(
        name=found["name"],
        uid=found["uid"],
        participant=found["participant"],
        epsilon=float(found["epsilon"]),
        delta=float(found["delta"]),
        shares_noise=bool(found["shared"]),
    )
