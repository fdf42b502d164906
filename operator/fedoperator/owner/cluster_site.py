"""A site on a cluster, whose owner reads and writes the objects of its namespace."""

import base64
import functools
from collections.abc import Callable, Sequence
from http import HTTPStatus
from pathlib import Path

from fedoperator.api.consent import PLURAL, Author, ConsentSpec
from fedoperator.api.secagg_rules import PartyIdentity
from fedoperator.client.kube import ApiError, Document, ForbiddenError, KubeClient
from fedoperator.client.volumes import pod_exec
from fedoperator.common.errors import UsageError
from fedoperator.owner import allowlist_sync, claim_reader
from fedoperator.owner.ledger.commands import build_arguments
from fedoperator.owner.site import KEY_FILE, Site, Snapshot
from fedoperator.runtime import roster_terms
from fedoperator.runtime.data_check import Reader
from fedoperator.sites.records import new_data
from fedoperator.sites.records.audit import authors
from fedoperator.sites.records.consent import blockers, coverage, revisions, roster_check
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.storage import CLAIM
from fedtrain.contract import ROSTER_FILE

IDENTITY_SECRET = "fedtrain-identity"  # noqa: S105 (the name of a Secret)
"""Where `fedtrain site join` puts the signing key. While it exists, every consent should name it,
even for a training without a roster, which the agent then refuses, unless the site's latest
invitation asked for none."""

_TRIES = 10
_ROOT_IN_POD = Path("/site")
_AUTHENTICATION = "authentication.k8s.io/v1"


class ClusterSite(Site):
    """The site in the namespace of the client `server`."""

    name = "this cluster"

    def __init__(self, server: KubeClient) -> None:
        self.server = server
        self._document: Document = {}
        self.flags = f"-n {server.namespace}"

    def read(self, name: str) -> Consent:
        path, namespace = self.server.resource_path(PLURAL), self.server.namespace
        found = self.server.read(f"{path}/{name}")
        if found is None:
            known = ", ".join(one["metadata"]["name"] for one in self.server.list(path))
            raise UsageError(
                f"namespace {namespace} has no request {name!r}; "
                f"its requests: {known or coverage.NO_REQUESTS}"
            )
        self._document = found
        read, problems = coverage.parse_consent(name, found)
        if problems:
            raise UsageError("\n".join(map(str, problems)))
        return read

    def read_all(self) -> list[Consent]:
        """Empty for a user who may only read single consents, so that they can still answer."""
        try:
            found = self.take_snapshot()
        except ForbiddenError:
            return []
        return [consent for consent in found.consents if consent.name not in found.errors]

    def take_snapshot(self, wanted: str | None = None) -> Snapshot:
        server = self.server
        if wanted is None:
            documents = list(server.list(server.resource_path(PLURAL)))
        elif (document := server.read(server.resource_path(PLURAL, wanted))) is not None:
            documents = [document]
        else:
            what = f"namespace {server.namespace} has no FederatedConsent {wanted}"
            remedy = "check the namespace (-n), or pass the agent's directory as --out"
            raise UsageError(f"{what}; {remedy}")
        parsed = [coverage.parse_consent(one["metadata"]["name"], one) for one in documents]
        errors = {consent.name: str(problems[0]) for consent, problems in parsed if problems}
        consents = sorted((consent for consent, _ in parsed), key=lambda consent: consent.name)
        return Snapshot(self, consents, errors)

    def exists(self) -> bool:
        """Whether the namespace has a site's consents or its agent's claim."""
        server = self.server
        if server.list(server.resource_path(PLURAL)):
            return True
        return server.read_claim(CLAIM) is not None

    def read_identity(self, consent: Consent) -> tuple[bytes, bytes]:
        name = _name_secret(consent)
        if (secret := self.server.read(self.server.core_path("secrets", name))) is None:
            remedy = "name the Secret with your site's identity in the consent"
            raise UsageError(f"the roster cannot be checked without the Secret {name}; {remedy}")
        return _decode(secret, KEY_FILE), _decode(secret, ROSTER_FILE)

    def store_roster(self, consent: Consent, text: str) -> None:
        path = self.server.core_path("secrets", _name_secret(consent))
        self.server.merge_patch(path, {"stringData": {ROSTER_FILE: text}})
        if consent.status.known_context.can_keep_request:
            accepted = roster_terms.read_fingerprint(text.encode())
            self.update(consent.name, lambda latest: latest.spec.replace(accepted_roster=accepted))

    def find_account(self) -> str | None:
        review = {"apiVersion": _AUTHENTICATION, "kind": "SelfSubjectReview"}
        try:
            answer = self.server.post(f"/apis/{_AUTHENTICATION}/selfsubjectreviews", review)
        except ApiError as error:
            if error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
                raise
            return None  # an owner must be able to withdraw even on a cluster that does not tell
        return str(answer["status"]["userInfo"]["username"])

    def run_privacy(self, name: str, words: Sequence[str], author: Author) -> str:
        arguments = build_arguments(_ROOT_IN_POD, name, words)
        command = ["env", f"{authors.ENV}={author.model_dump_json()}", "python", *arguments]
        server = self.server.fork()
        if not (agents := claim_reader.list_agents(server)):
            raise UsageError(
                f"the agent keeps the ledger; start it in namespace {server.namespace}"
            )
        with pod_exec.execute(server, agents[0]["metadata"]["name"], "agent", command) as stream:
            return stream.finish().decode(errors="replace")

    def check_data(self, consent: Consent, spec: ConsentSpec, reader: Reader) -> str:
        if spec.give.data is None:  # the data is in the training's image
            return ""
        run = functools.partial(claim_reader.check_data, self.server.fork(), spec.give.data)
        return new_data.check(consent, spec, reader, run)

    def add_roster(self, consent: Consent, spec: ConsentSpec) -> Consent:
        """The consent as a request shows it, with the facts from the roster in the identity's
        Secret. The agent may not read Secrets, and if the owner may not either, the request says
        what is known without them."""
        if (identity := spec.give.identity) is None:
            has_roster = spec.allow is not None and spec.allow.roster is not None
            return roster_check.with_roster(consent, b"") if has_roster else consent
        if (secret := self._read_secret(identity.secret_name)) is None:
            return consent
        return roster_check.with_roster(consent, _decode(secret, ROSTER_FILE))

    def add_identity(self, spec: ConsentSpec) -> ConsentSpec:
        """`spec` with the identity from `fedtrain site join`, unless it names another."""
        identity = PartyIdentity(secret_name=IDENTITY_SECRET)
        if spec.give.identity not in (None, identity):
            return spec
        if not (secret := self._read_secret(IDENTITY_SECRET)):
            return spec
        has_roster = spec.allow is not None and spec.allow.roster is not None
        if not has_roster and _decode(secret, roster_check.UNSIGNED_FILE):
            return spec.replace(give=spec.give.replace(identity=None))
        return spec.replace(give=spec.give.replace(identity=identity))

    def check_roster(self, spec: ConsentSpec) -> ConsentSpec:
        """Tell the agent, which may not read the Secret, that the roster is accepted. Raises
        UsageError if an invited site has not accepted it."""
        wanted, identity = spec.allow and spec.allow.roster, spec.give.identity
        if (
            not wanted
            or not identity
            or (secret := self._read_secret(identity.secret_name)) is None
        ):
            return spec
        if roster_terms.read_fingerprint(_decode(secret, ROSTER_FILE)) == wanted:
            # Only an agent that follows `shown` knows the field.
            return spec if spec.shown is None else spec.replace(accepted_roster=wanted)
        if identity.secret_name == IDENTITY_SECRET:
            raise UsageError(f"accept the roster first; {blockers.ROSTER_NOT_ACCEPTED.remedy}")
        return spec

    def _read_secret(self, name: str) -> Document | None:
        """A Secret, which is empty if it is missing, or None if the owner may not read it."""
        try:
            return self.server.read(self.server.core_path("secrets", name)) or {}
        except ForbiddenError:
            return None

    def save(self, name: str, spec: ConsentSpec) -> None:
        """Answer the consent last returned by `read`, then update the allowlist. Raises UsageError
        if that fails, for example because the consent has changed since."""
        self._replace_spec(name, spec)
        try:
            allowlist_sync.update(self.server)
        except ApiError as error:
            remedy = f"run `fedtrain allowlist -n {self.server.namespace}`"
            raise UsageError(
                f"the answer is saved, but the allowlist is not updated ({error}); {remedy}"
            ) from error

    def update(self, name: str, change: Callable[[Consent], ConsentSpec | None]) -> None:
        """Calls `change` again if somebody else has changed the consent in between."""
        for tries_left in reversed(range(_TRIES)):
            try:
                return super().update(name, change)
            except ApiError as error:
                if error.status != HTTPStatus.CONFLICT or not tries_left:
                    raise
        return None

    def _replace_spec(self, name: str, spec: ConsentSpec) -> None:
        """The agent counts every task in the status, so a conflict alone voids no answer."""
        document, is_refusal = self._document, spec.refuse is not None
        old = coverage.parse_consent(name, document)[0].spec
        answer = Consent(name=name, spec=spec).to_object()["spec"]
        path = self.server.resource_path(PLURAL, document["metadata"]["name"])
        seen = _select_terms(document, is_refusal=is_refusal)
        for tries_left in reversed(range(_TRIES)):
            metadata = revisions.count_edit(document["metadata"], old, spec)
            try:
                self.server.replace({**document, "metadata": metadata, "spec": answer}, PLURAL)
            except ApiError as error:
                may_retry = error.status == HTTPStatus.CONFLICT and tries_left
                latest = self.server.read(path) if may_retry else None
                if latest is None or _select_terms(latest, is_refusal=is_refusal) != seen:
                    raise
                document = latest
            else:
                return


def _name_secret(consent: Consent) -> str:
    identity = consent.spec.give.identity
    return IDENTITY_SECRET if identity is None else identity.secret_name


def _decode(secret: Document, file: str) -> bytes:
    return base64.b64decode(secret.get("data", {}).get(file, ""))


def _select_terms(document: Document, *, is_refusal: bool) -> list[object]:
    """What an answer rests on. A refusal depends only on the training that it names."""
    status = document.get("status") or {}
    asked = status.get("asked") or {}
    terms = [document["metadata"]["uid"], document.get("spec"), asked.get("training")]
    network = (status.get("context") or {}).get("network")
    return terms if is_refusal else [*terms, asked, status.get("resident"), network]
