"""Reads and writes the FederatedConsents of a site's cluster, by which the owner of the data allows
or refuses trainings."""

from dataclasses import replace

from fedoperator.api.consent import PLURAL, ConsentSpec
from fedoperator.cli.commands import allowlist
from fedoperator.client.kube import ApiError, Document, KubeClient
from fedoperator.common.errors import UsageError
from fedoperator.sites import consent
from fedoperator.sites.consent import Consent


class ClusterConsentStore:
    """Reads and saves the FederatedConsents in the namespace of the client `server`."""

    site = "this cluster"

    def __init__(self, server: KubeClient) -> None:
        self._server = server
        self._document: Document = {}

    def read(self, name: str) -> Consent:
        """Read the FederatedConsent that has this name. Raises Refused if the FederatedConsent does
        not exist or is invalid."""
        path, namespace = self._server.resource_path(PLURAL), self._server.namespace
        found = self._server.read(f"{path}/{name}")
        if found is None:
            known = ", ".join(one["metadata"]["name"] for one in self._server.list(path)) or "none"
            raise UsageError(
                f"namespace {namespace} has no request {name!r}; its requests: {known}"
            )
        self._document = found
        read, problems = consent.parse_consent(name, found)
        if problems:
            raise UsageError("\n".join(map(str, problems)))
        return read

    def save(self, name: str, spec: ConsentSpec) -> None:
        """Write the answer of the data's owner into the FederatedConsent that `read` returned last,
        and update the allowlist. Raises Refused, also if the consent has changed since then."""
        answered = replace(Consent(name=name), spec=spec).to_object()
        self._server.replace({**self._document, "spec": answered["spec"]}, PLURAL)
        try:
            allowlist.update(self._server)
        except ApiError as error:
            remedy = f"run `fedtrain allowlist -n {self._server.namespace}`"
            raise UsageError(
                f"the answer is saved, but the allowlist is not updated ({error}); {remedy}"
            ) from error
