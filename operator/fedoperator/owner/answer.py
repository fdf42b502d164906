"""Saves an owner's answer to a request, from a terminal or from the web page."""

from http import HTTPStatus

from fedoperator.api.consent import ConsentSpec
from fedoperator.client.kube import ApiError
from fedoperator.common.errors import UsageError
from fedoperator.owner.cluster_store import ClusterConsentStore
from fedoperator.sites.records.consent import specs
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.folder import ConsentFolder

Store = ConsentFolder | ClusterConsentStore

_ATTEMPTS = 10


def save(consents: Store, asked: Consent, spec: ConsentSpec, *, is_refusal: bool) -> str:
    """Save the answer to the question about `asked`, and return a sentence that confirms it.

    While the question was open, the agent may have written the status, and a check may have begun
    or ended. Raises UsageError.
    """
    if isinstance(consents, ClusterConsentStore) and spec != asked.spec and not is_refusal:
        consents.check_roster(spec)
    outcome = _describe(spec, changed=spec != asked.spec)
    for attempt in range(1, _ATTEMPTS + 1):
        latest = consents.read(asked.name)
        if is_refusal:
            spec = specs.refuse_spec(latest)
        elif not latest.has_answer_of(asked):
            remedy = "run the command again"
            raise UsageError(f"{asked.name} has a newer answer, so yours is not saved; {remedy}")
        elif spec.allow is not None:
            spec = spec.replace(check=latest.spec.check)
        try:
            consents.save(asked.name, spec)
            break
        except ApiError as error:
            if error.status != HTTPStatus.CONFLICT or attempt == _ATTEMPTS:
                raise
    return f"{asked.name} {outcome}"


def _describe(spec: ConsentSpec, *, changed: bool) -> str:
    if spec.allow is None:
        return "is refused"
    if not changed:
        return "keeps its present consent; --refuse withdraws it"
    return f"is allowed until {spec.allow.until:%Y-%m-%d}"
