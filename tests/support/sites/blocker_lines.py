"""The texts of blockers, for tests of what an owner reads."""

from fedoperator.sites.records.consent import coverage
from fedoperator.sites.records.consent.blockers import Reason, build, list_lines

NO_SCRATCH = build(Reason.SETTING_NEEDED, "no scratch")


def list_uncovered(consent, offer, now) -> list[str]:
    """What of the offer the consent does not cover."""
    return list_lines(coverage.find_blockers(consent, offer, now))


def why_no_consent(decision) -> list[str]:
    return list_lines(decision.blockers) if decision.lacks_consent else []


def why_not_ready(decision) -> list[str]:
    return [] if decision.lacks_consent else list_lines(decision.blockers)
