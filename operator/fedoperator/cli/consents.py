"""Reads and writes the FederatedConsents of a site's cluster, by which the owner of the data allows
or refuses trainings."""

from dataclasses import replace

from fedoperator.api.consent import PLURAL, ConsentSpec
from fedoperator.cli import allowlist
from fedoperator.cli.server import Document, Server, Unserved
from fedoperator.local.folder import Refused
from fedoperator.sites import consent
from fedoperator.sites.consent import Consent


class OwnersConsents:
    """Reads and saves the FederatedConsents in the namespace of the client `server`."""

    site = "this cluster"

    def __init__(self, server: Server) -> None:
        self._server = server
        self._read: Document = {}

    def read(self, name: str) -> Consent:
        """Read the FederatedConsent that has this name. Raises Refused if the FederatedConsent does
        not exist or is invalid."""
        path, namespace = self._server.ours(PLURAL), self._server.namespace
        found = self._server.read(f"{path}/{name}")
        if found is None:
            known = ", ".join(one["metadata"]["name"] for one in self._server.list(path)) or "none"
            raise Refused(f"namespace {namespace} has no request {name!r}; its requests: {known}")
        self._read = found
        read, problems = consent.read(name, found)
        if problems:
            raise Refused("\n".join(map(str, problems)))
        return read

    def save(self, name: str, spec: ConsentSpec) -> None:
        """Write the answer of the data's owner into the FederatedConsent that `read` returned last,
        and update the allowlist. Raises Refused, also if the consent has changed since then."""
        answered = replace(Consent(name=name), spec=spec).to_object()
        self._server.replace({**self._read, "spec": answered["spec"]}, PLURAL)
        try:
            allowlist.update(self._server)
        except Unserved as unserved:
            remedy = f"run `fedtrain allowlist -n {self._server.namespace}`"
            raise Refused(
                f"the answer is saved, but the allowlist is not updated ({unserved}); {remedy}"
            ) from unserved
