"""Checks and accepts the roster that a gateway has sent, for `fedtrain site roster` and the page.

The coordinator is not trusted. A site finds a swapped key of its own here, and any other
difference by comparing fingerprints with the other members, each of whom has checked their own key.
"""

import base64
import re
from pathlib import Path
from typing import TYPE_CHECKING

from fedoperator.api.base import NAME_LIMIT, NAME_PATTERN
from fedoperator.client.kube import KubeClient
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.files import write_atomic
from fedoperator.owner.cluster_store import IDENTITY_SECRET
from fedoperator.owner.page.values import RosterReview
from fedoperator.runtime import roster_terms
from fedoperator.sites.records.consent.coverage import Consent
from fedtrain.common import installation
from fedtrain.contract import ROSTER_FILE

if TYPE_CHECKING:  # the extra [signing] may be missing
    from fedtrain.identity.roster import Roster

_KEY_FILE = "key"
_ALARM = "tell the other members not to accept it, and ask the coordinator why"


def review(consent: Consent, server: KubeClient | None) -> RosterReview | None:
    """None if the request has no roster that the site has yet to accept."""
    try:
        found = _check(consent, server)
    except UsageError as error:
        return RosterReview(refusal=escape.line(str(error)[:500]))
    return None if found is None else found[0]


def accept(consent: Consent, server: KubeClient | None, typed: str) -> str:
    """Store the roster beside the site's key, if it has the fingerprint that the owner has `typed`.
    Returns a message. Raises UsageError."""
    if (found := _check(consent, server)) is None:
        raise UsageError(f"{consent.name} has no roster that waits to be accepted")
    shown, roster = found
    digits = re.sub(r"[-:\s]", "", typed).lower()
    if not re.fullmatch("[0-9a-f]{32}", digits):
        raise UsageError("a fingerprint has 32 characters from 0 to 9 and a to f; type all of them")
    if digits != roster.fingerprint:
        raise UsageError(
            "this is not the fingerprint of your roster; unless you have mistyped it, the "
            f"coordinator has sent different rosters to different sites, so {_ALARM}"
        )
    if server is None:
        path = _find_folder(consent) / ROSTER_FILE
        write_atomic(path, roster.to_json(), durable=True, mode=0o600)
    else:
        change = {"stringData": {ROSTER_FILE: roster.to_json()}}
        server.merge_patch(server.core_path("secrets", _find_secret(consent)), change)
    return f"you have accepted the roster with {', '.join(shown.others)}"


def _check(consent: Consent, server: KubeClient | None) -> "tuple[RosterReview, Roster] | None":
    """Raises UsageError if the roster must not be accepted."""
    asked, context = consent.status.asked, consent.status.context
    if asked is None or asked.roster is None or context is None or not context.proposed_roster:
        return None
    key, accepted = _read_identity(consent, server)
    if roster_terms.read_fingerprint(accepted) == asked.roster:
        return None
    if missing := installation.describe_missing("checking the roster", "cryptography"):
        raise UsageError(missing)
    from fedtrain.identity import credentials, keys, roster_text
    from fedtrain.identity.roster import Roster

    try:
        own = keys.SecretKey.from_line(key.decode()).public
        old = Roster.from_json(accepted.decode()) if accepted else None
    except ValueError as error:
        raise UsageError(f"your site's identity cannot be read: {error}") from error
    try:
        roster = Roster.from_json(context.proposed_roster)
    except (ValueError, OverflowError) as error:
        raise UsageError(f"the coordinator has sent an invalid roster: {error}") from error
    if problem := _find_problem(roster, own.name, own.base64, asked.roster):
        raise UsageError(f"the coordinator's roster {problem}; {_ALARM}")
    shown = RosterReview(
        fingerprint=credentials.format_fingerprint(roster.fingerprint),
        name=own.name,
        others=[name for name in roster.keys if name != own.name],
        terms=list(filter(None, roster_text.describe_roster(roster, width=10**6))),
        changes=list(roster_text.describe_differences(old, roster)) if old else [],
    )
    return shown, roster


def _find_problem(roster: "Roster", name: str, key: str, wanted: str) -> str | None:
    if name not in roster.keys:
        return f"has no key for {name}"
    if roster.keys[name] != key:
        return f"has a key for {name} that is not your site's, so it was swapped"
    if not all(len(one) <= NAME_LIMIT and re.fullmatch(NAME_PATTERN, one) for one in roster.keys):
        return "has a member whose name is invalid, and could be mistaken for another"
    if roster.is_rehearsal:
        return "has throwaway keys from a rehearsal, which protect nobody"
    if not roster.signs_tasks:
        return "has version 1, which would let the coordinator read your updates"
    if roster.fingerprint != wanted:
        return "is not the one that its training names, so sites may have different rosters"
    return None


def _read_identity(consent: Consent, server: KubeClient | None) -> tuple[bytes, bytes]:
    """The site's secret key, and the roster that it has accepted or nothing."""
    if server is not None:
        name = _find_secret(consent)
        if (secret := server.read(server.core_path("secrets", name))) is None:
            remedy = "name the Secret with your site's identity in the consent"
            raise UsageError(f"the roster cannot be checked without the Secret {name}; {remedy}")
        data = {file: base64.b64decode(text) for file, text in secret.get("data", {}).items()}
        return data.get(_KEY_FILE, b""), data.get(ROSTER_FILE, b"")
    key, roster = (_find_folder(consent) / name for name in (_KEY_FILE, ROSTER_FILE))
    try:
        return key.read_bytes(), roster.read_bytes() if roster.exists() else b""
    except OSError as error:
        raise UsageError(f"cannot read {error.filename}: {error.strerror}") from error


def _find_secret(consent: Consent) -> str:
    identity = consent.spec.give.identity
    return IDENTITY_SECRET if identity is None else identity.secret_name


def _find_folder(consent: Consent) -> Path:
    context = consent.status.context
    if context is None or context.identity_folder is None:
        raise UsageError("the roster cannot be checked in a copy, which lacks the site's key")
    return Path(context.identity_folder)
