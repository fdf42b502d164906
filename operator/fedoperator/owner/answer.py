"""Saves an owner's answer to a request, from a terminal or from the web page."""

from fedoperator.api.consent import Author, ConsentSpec
from fedoperator.common.errors import UsageError
from fedoperator.owner.site import Site
from fedoperator.sites.records import consequences
from fedoperator.sites.records.audit import authors
from fedoperator.sites.records.consent import specs
from fedoperator.sites.records.consent.coverage import Consent


def save(site: Site, asked: Consent, spec: ConsentSpec, author: Author, *, is_refusal: bool) -> str:
    """Save the answer to the question about `asked`, and return a sentence that confirms it.

    While the question was open, the agent may have written the status, and a check may have begun
    or ended. Raises UsageError.
    """
    outcome = _describe(spec, changed=spec != asked.spec)
    if spec != asked.spec and not is_refusal:
        spec = site.check_roster(spec)

    def answer(latest: Consent) -> ConsentSpec:
        if is_refusal:
            return specs.refuse_spec(latest)
        if not latest.has_answer_of(asked):
            remedy = "run the command again"
            raise UsageError(f"{asked.name} has a newer answer, so yours is not saved; {remedy}")
        merged = spec.replace(accepted_roster=spec.accepted_roster or latest.spec.accepted_roster)
        return merged if spec.allow is None else merged.replace(check=latest.spec.check)

    # This comes first, because the agent may start a task as soon as the answer is saved.
    said = add_consequences(site, f"{asked.name} {outcome}", asked, spec)
    try:
        site.update(asked.name, lambda latest: authors.sign(latest, answer(latest), author))
    except OSError as error:
        raise UsageError(_explain_failure(site, asked, error)) from error
    return said


def add_consequences(site: Site, said: str, old: Consent, spec: ConsentSpec) -> str:
    """Add a line on what happens to earlier work, if `spec` affects any."""
    return "\n".join(filter(None, [said, describe_consequences(site, old, spec)]))


def describe_consequences(site: Site, old: Consent, spec: ConsentSpec) -> str:
    if spec.allow is None and old.spec.allow is not None:
        return consequences.DISCARD if old.spec.allow.training == spec.refuse else ""
    return consequences.describe_change(site.folder.root if site.folder else None, old, spec)


def _explain_failure(site: Site, asked: Consent, error: OSError) -> str:
    failure = f"your answer to {asked.name} is not saved ({error.strerror or error})"
    if asked.spec.allow is None or site.folder is None:
        return f"{failure}; fix that, and answer again"
    # Deleting a file needs no free space.
    path = site.folder.root / "consents" / f"{asked.name}.yaml"
    remedy = f"to withdraw it now, delete {path}, and stop the agent if it runs with --yes"
    return f"{failure}, so your earlier consent still stands; {remedy}"


def _describe(spec: ConsentSpec, *, changed: bool) -> str:
    if spec.allow is None:
        return "is refused"
    if not changed:
        return "keeps its present consent; --refuse withdraws it"
    return f"is allowed until {spec.allow.until:%Y-%m-%d}"
