"""Lists the FederatedConsents of a site's namespace."""

from http import HTTPStatus

from fedoperator.api.consent import PLURAL
from fedoperator.client.kube import ApiError, KubeClient
from fedoperator.sites.consent_check import Consent, parse_consent

IDENTITY_SECRET = "fedtrain-identity"  # noqa: S105 (the name of a Secret)
"""Where `fedtrain site join` puts the signing key. While it exists, every consent should name it,
even for a training without a roster, which the agent then refuses."""


def read_all(server: KubeClient) -> dict[str, Consent | None]:
    """All consents by name, with None for an invalid one. Empty for a user who may only read single
    ones, so that they can still answer."""
    try:
        documents = list(server.list(server.resource_path(PLURAL)))
    except ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return {}
    parsed = (parse_consent(one["metadata"]["name"], one) for one in documents)
    return {consent.name: None if problems else consent for consent, problems in parsed}
