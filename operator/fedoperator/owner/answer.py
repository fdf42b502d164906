"""Saves an owner's answer to a request, from a terminal or from the web page."""

from fedoperator.api.consent import ConsentSpec
from fedoperator.common.errors import UsageError
from fedoperator.owner.site import Site
from fedoperator.sites.records.audit import decisions, log
from fedoperator.sites.records.consent import data_terms, specs
from fedoperator.sites.records.consent.coverage import Consent


def save(site: Site, asked: Consent, spec: ConsentSpec, *, is_refusal: bool) -> str:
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
        site.update(asked.name, answer)
    except OSError as error:
        raise UsageError(_explain_failure(site, asked, error)) from error
    return said


def add_consequences(site: Site, said: str, old: Consent, spec: ConsentSpec) -> str:
    """Add what happens to earlier work, if `spec` allows a training again or changes its data."""
    if spec.allow is None or not data_terms.have_changed(old.spec, spec):
        return said
    if not _may_have_worked(site, old, spec.allow.training):
        return said
    return f"{said}\n{data_terms.describe_consequences(spec)}"


def _may_have_worked(site: Site, old: Consent, uid: str) -> bool:
    """After a consent's deletion, only the audit log knows that the training was allowed."""
    if (before := old.spec.allow or old.status.allowed) is not None:
        return before.training == uid
    if site.folder is None:
        return False
    try:
        tasks = (one for one in log.read_entries(site.folder.root) if one["event"] == "task")
        return any(
            (one.get("uid"), decisions.name_consent(one)) == (uid, old.name) for one in tasks
        )
    except OSError:
        return True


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
