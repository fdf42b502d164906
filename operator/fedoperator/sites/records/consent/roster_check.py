"""Follows the roster that a site has accepted, and warns of a request for another one."""

import os
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from fedoperator.api.consent_status import NO_ROSTER
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.file_stamps import read_stamp
from fedoperator.runtime import roster_terms
from fedoperator.runtime.roster_terms import RosterTerms
from fedoperator.sites.records.consent import blockers
from fedoperator.sites.records.consent.coverage import Consent
from fedtrain.common import installation
from fedtrain.contract import ROSTER_FILE

UNSIGNED_FILE = "unsigned-invitation"
"""This file beside a site's signing key says that its latest invitation asked for no signatures.
The owner may then consent to a training without a roster."""


@dataclass(frozen=True, slots=True)
class AcceptedRoster:
    fingerprint: str
    terms: RosterTerms


class IdentityFolder:
    """The agent's --identity, in which `fedtrain keys accept` may replace the roster at any time.
    Raises UsageError unless it has a valid one, or `is_invited` and it has none yet."""

    def __init__(self, folder: Path, *, is_invited: bool = False) -> None:
        self.folder = folder
        self.is_invited = is_invited
        self._stamp = read_stamp(self.folder / ROSTER_FILE)
        self._roster = None if is_invited and self._stamp is None else self._read()

    @property
    def is_optional(self) -> bool:
        """Whether the owner may consent to a training without a roster."""
        return self.is_invited and os.path.exists(self.folder / UNSIGNED_FILE)

    def refresh(self, log: Callable[[str], None]) -> AcceptedRoster | None:
        """The roster in the folder, or the last valid one, if there has been any."""
        if (stamp := read_stamp(self.folder / ROSTER_FILE)) != self._stamp:
            self._stamp, old = stamp, self._roster
            try:
                self._roster = self._read()
            except UsageError as error:
                log(escape.line(f"{error}; run `fedtrain keys accept` again"))
            if self._roster is not None and self._roster != old:
                replaced = f" in place of {old.fingerprint}" if old else ""
                log(f"now using the roster {self._roster.fingerprint}{replaced}")
        return self._roster

    def _read(self) -> AcceptedRoster:
        if missing := installation.describe_missing("--identity", "cryptography"):
            raise UsageError(missing)
        path = self.folder / ROSTER_FILE
        command = [sys.executable, "-P", "-m", "fedtrain.identity", "fingerprint", "--", str(path)]
        found = subprocess.run(command, capture_output=True, text=True)
        if found.returncode != os.EX_OK:
            why = found.stderr.strip().rpartition("\n")[2]
            raise UsageError(f"--identity {self.folder}: {why}")
        try:
            terms = RosterTerms.from_json(path.read_bytes())
        except (OSError, ValueError, KeyError) as error:
            raise UsageError(f"--identity {self.folder}: {error}") from error
        return AcceptedRoster(found.stdout.strip(), terms)


def with_roster(consent: Consent, text: bytes) -> Consent:
    """The consent with the facts from the site's roster file, which is empty if there is none."""
    asked, context = consent.status.asked, consent.status.known_context
    own = roster_terms.read_fingerprint(text)
    if asked is not None and own is not None and own == asked.roster:
        terms = roster_terms.read_terms(text, own)
        context = context if terms is None else terms.add_to(context)
    return consent.with_status(context=context.replace(site_roster=own or NO_ROSTER))


def describe_mismatch(consent: Consent) -> str | None:
    """Why the site will refuse the request's tasks even with consent, if its roster is known."""
    asked, context = consent.status.asked, consent.status.context
    if asked is None or context is None or context.site_roster is None:
        return None
    own = escape.line(context.site_roster)
    if own == (asked.roster or NO_ROSTER):
        return None
    refusal = "so it will run nothing for this training even if you allow it"
    if asked.roster is None:
        remedy = "Ask the coordinator to add the roster."
        return f"Your site signs its updates, but the training has no roster, {refusal}. {remedy}"
    if context.proposed_roster:
        how = blockers.ROSTER_NOT_ACCEPTED.remedy
        return f"Nothing runs until you have accepted the roster; {how}."
    remedy = "Get the roster from the coordinator, and run `fedtrain keys accept`"
    if own == NO_ROSTER:
        text = f"Your site has no identity for the roster {asked.roster}, {refusal}"
        return f"{text}. {remedy} if you have not yet; then pass the result as --identity."
    return f"Your site has accepted the roster {own}, not {asked.roster}, {refusal}. {remedy}."
