"""Joins a coordinator with an invitation: makes the site's keys, and sends their public parts.

New keys are stored before they are sent, so an interrupted attempt repeats the same request. They
replace the site's keys only once they are registered, so a refused invitation costs nothing. Each
invitation gets its own, because the old ones may be stolen, or be known to another coordinator.
"""

import contextlib
import json
import ssl
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, Protocol

from fedoperator.common.errors import UsageError
from fedoperator.protocol import keys
from fedoperator.protocol.joining import Invitation, JoinAnswer, JoinRequest
from fedoperator.protocol.message import Message, Name
from fedoperator.sites.agent.transport import errors
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.client_certificate import ClientCertificate
from fedoperator.sites.agent.transport.responses import read_json
from fedoperator.sites.agent.transport.trust import Trust
from fedoperator.sites.records.audit import decisions
from fedoperator.sites.records.audit import log as audit_log
from fedoperator.sites.records.consent.roster_check import UNSIGNED_FILE
from fedtrain.common import file_status, installation
from fedtrain.common.atomic import replace_file, sync_folder

Part = Literal["agent", "identity", "joining"]
"""Where keys are kept. On a cluster, the agent can read only the first."""

CA_FILE, _MEMBERSHIP_FILE = "ca.crt", "joined.json"
_POLL_INTERVAL = 2.0
_NEW_PLACE = "leave out --out, and set your privacy limit again, because each --out has its own"


class KeyStore(Protocol):
    """Small secret files, in the agent's folder or in Secrets."""

    def read(self, part: Part, name: str) -> str | None: ...

    def write(self, part: Part, files: Mapping[str, str | None]) -> None:
        """Write durably and in order; None deletes a file."""

    def open_certificate(self) -> contextlib.AbstractContextManager[ClientCertificate]:
        """The client certificate that the site's owner may have put beside the agent's key."""


@dataclass(frozen=True, slots=True)
class KeyFolder:
    root: Path

    def locate(self, part: Part) -> Path:
        return self.root if part == "agent" else self.root / part

    def read(self, part: Part, name: str) -> str | None:
        path = self.locate(part) / name
        return path.read_text(errors="replace") if file_status.exists(path) else None

    def write(self, part: Part, files: Mapping[str, str | None]) -> None:
        self.locate(part).mkdir(mode=0o700, exist_ok=True)
        sync_folder(self.root)
        for name, text in files.items():
            if text is None:
                (self.locate(part) / name).unlink(missing_ok=True)
            else:
                replace_file(self.locate(part) / name, text, durable=True, mode=0o600)

    def open_certificate(self) -> contextlib.AbstractContextManager[ClientCertificate]:
        return contextlib.nullcontext(ClientCertificate(self.root))


class Membership(Message):
    """What a site keeps of its invitation, of whose token `invitation` is the digest."""

    url: str
    name: Name
    invitation: str
    has_ca: bool
    needs_roster: bool


class _NewKeys(Message):
    key: str
    secret_key: str | None = None
    public_key: str | None = None


def read_invitation(text: str) -> Invitation:
    """The invitation in an argument, or on standard input for `-`. Raises UsageError."""
    return Invitation.from_text(sys.stdin.read(2**16) if text == "-" else text)


def read_membership(store: KeyStore) -> Membership | None:
    """None unless the site has joined with an invitation. Raises UsageError."""
    text = store.read("agent", _MEMBERSHIP_FILE)
    try:
        return None if text is None else Membership.from_document(json.loads(text))
    except ValueError as error:
        raise UsageError(f"the site's {_MEMBERSHIP_FILE} is damaged; restore it") from error


def join(
    invitation: Invitation, store: KeyStore, ca: Path | None, log: Callable[[str], None]
) -> None:
    """Join, unless that is done, and wait for the coordinator if need be. `ca` is trusted
    beside the invitation's CAs. Raises UsageError for a refusal, and OSError."""
    digest, known = keys.hash_key(invitation.token), read_membership(store)
    # An invitation that was altered to name another gateway must not get the same keys.
    draft = keys.hash_key(invitation.to_text())[-32:]
    if known is not None and known.name != invitation.name:
        remedy = f"{_NEW_PLACE}, or use another namespace"
        raise UsageError(f"this site is {known.name}, but {invitation.name} is invited; {remedy}")
    trusted = "".join(map(ssl.DER_cert_to_PEM_cert, invitation.authorities))
    if ca is not None:  # a firewall that inspects TLS today may stop doing so
        trusted += _read_authorities(ca)
    if known is None or known.invitation != digest:
        if (text := store.read("joining", draft)) is None:
            if store.read("agent", "key") and not (known and known.url == invitation.url):
                raise UsageError(
                    "this site has keys that may be for another gateway, and joining would replace "
                    "them; if you no longer need them, delete `key` in --out or in the agent's "
                    f"Secret, and otherwise {_NEW_PLACE}, or use another namespace"
                )
            text = json.dumps(_generate_keys(invitation).to_document())
            store.write("joining", {draft: text})
        new = _NewKeys.from_document(json.loads(text))
        with tempfile.NamedTemporaryFile("w") as file, store.open_certificate() as certificate:
            print(trusted, file=file, flush=True)
            cas = Path(file.name) if trusted else None
            client = GatewayClient(
                invitation.url, invitation.name, invitation.token, cas, certificate
            )
            _propose(client, invitation.token, new, log)
        if new.secret_key is not None:
            store.write("identity", {UNSIGNED_FILE: None, "key": f"{new.secret_key}\n"})
        joined = Membership(
            url=invitation.url,
            name=invitation.name,
            invitation=digest,
            has_ca=bool(trusted),
            needs_roster=invitation.needs_roster or bool(known and known.needs_roster),
        )
        record = json.dumps(joined.to_document())
        store.write("agent", {"key": new.key, CA_FILE: trusted or None, _MEMBERSHIP_FILE: record})
        log(f"joined {invitation.url} as {invitation.name}")
    elif ca is not None:
        record = json.dumps(replace(known, has_ca=True).to_document())
        store.write("agent", {CA_FILE: trusted, _MEMBERSHIP_FILE: record})
    if known is not None and known.needs_roster and not invitation.needs_roster:
        store.write("identity", {UNSIGNED_FILE: "The latest invitation asked for no roster.\n"})
    store.write("joining", {draft: None})


def _read_authorities(path: Path) -> str:
    """The certificates in a file, in PEM. Raises UsageError if the agent could not use them."""
    Trust(path).create_context()
    return path.read_text("utf-8-sig", errors="replace")


def record_membership(root: Path, joined: Membership) -> None:
    """Add the site's invitation to its audit log, once. Raises OSError."""
    fields = {"gateway": joined.url, "site": joined.name, "invitation": joined.invitation[-12:]}
    for entry in audit_log.read_entries(root):
        if entry["event"] == decisions.JOINED and entry.get("invitation") == fields["invitation"]:
            return
    audit_log.append(root, decisions.JOINED, fields)


def _generate_keys(invitation: Invitation) -> _NewKeys:
    if not invitation.needs_roster:
        return _NewKeys(key=keys.generate_key())
    try:
        from fedtrain.identity.keys import SecretKey
    except ImportError as error:
        raise UsageError(installation.name_extra("joining", "cryptography")) from error
    own = SecretKey.generate(invitation.name)
    return _NewKeys(key=keys.generate_key(), secret_key=own.line, public_key=own.public.base64)


def _propose(client: GatewayClient, token: str, new: _NewKeys, log: Callable[[str], None]) -> None:
    said = ""
    request = JoinRequest(key=keys.hash_key(new.key), public_key=new.public_key)
    try:
        while wait := _send(client, request).replace(token, "TOKEN"):
            if wait != said:
                log(said := wait)
            time.sleep(_POLL_INTERVAL)
    finally:
        client.stop()


def _send(client: GatewayClient, request: JoinRequest) -> str:
    """Returns what to wait for, or nothing once the keys are registered."""
    try:
        answer = client.request(
            *("POST", "join"),
            headers={"Content-Type": "application/json"},
            body=json.dumps(request.to_document()).encode(),
            read=lambda response: JoinAnswer.from_document(read_json(response)),
        )
    except errors.GatewayUntrusted as error:
        raise UsageError(
            f"the gateway has another certificate than the invitation allows, so nothing was sent: "
            f"{error.cause}; tell the coordinator, or pass --ca if a proxy of yours inspects TLS"
        ) from error
    except errors.GatewayError as error:
        is_rejected = isinstance(error, errors.GatewayRejected)
        if is_rejected and error.reason in ("NotFound", "MethodNotAllowed"):
            remedy = "ask the coordinator to upgrade it, or to check the URL"
            raise UsageError(f"this gateway takes no invitations; {remedy}") from error
        if isinstance(error, errors.GatewayAway) or getattr(error, "retryable", False):
            return f"{error}; retrying"
        raise UsageError(f"cannot join: {error}") from error
    waiting = "sent this site's public keys; waiting for the coordinator to register them"
    return "" if answer.is_registered else waiting
