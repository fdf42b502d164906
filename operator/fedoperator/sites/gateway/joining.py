"""Takes the keys that an invited site proposes. The gateway only records them, so a site gets
access from nothing but `spec.keys`, which the gateway cannot write."""

import asyncio
import logging
import time
from collections import Counter
from datetime import UTC, datetime

from aiohttp import web

from fedoperator.api.site import KeyProposal, SiteSpec
from fedoperator.protocol import keys
from fedoperator.protocol.joining import JoinAnswer, JoinRequest
from fedoperator.sites.gateway import request_body
from fedoperator.sites.gateway.errors import RequestError
from fedoperator.sites.gateway.task_store import TaskStore

MAX_BYTES = 4096
REQUESTS_PER_MINUTE = 60
"""For each invitation, and for all wrong tokens together, which thus cannot keep a site out."""

_log = logging.getLogger(__name__)


def check_proposal(
    site: str, spec: SiteSpec, stored: KeyProposal | None, new: KeyProposal, now: datetime
) -> None:
    """Raise RequestError unless the site's invitation covers the `new` keys. The first keys stay
    covered after it expires, so that an agent that was interrupted can finish."""
    invitation = spec.invitation
    assert invitation is not None
    again = f"ask the coordinator to run `fedtrain site invite --replace {site}`"
    if invitation.used and new.key in spec.keys and new.public_key == spec.public_key:
        return
    if invitation.used and stored == new:
        raise RequestError(403, "KeyRevoked", f"the coordinator has revoked this key; {again}")
    if stored == new:
        return
    if invitation.used or (stored is not None and stored.invitation == invitation.digest):
        risk = f"if those are not yours, somebody else has joined as {site}"
        message = f"the invitation was already used with other keys ({risk}); {again}"
        raise RequestError(409, "InvitationUsed", message)
    if now >= invitation.expires_at:
        when = f"{invitation.expires_at.astimezone(UTC):%Y-%m-%d at %H:%M} UTC"
        raise RequestError(410, "InvitationExpired", f"the invitation expired on {when}; {again}")


class JoinHandler:
    def __init__(self, store: TaskStore) -> None:
        self._store = store
        self._writing = asyncio.Lock()
        self._counts = Counter[str | None]()
        self._counting_since = time.monotonic()

    async def answer(self, request: web.Request) -> web.StreamResponse:
        self._count(self._find_site(request))
        self._authenticate(request)
        small = request.clone(client_max_size=MAX_BYTES)
        sent = await request_body.read_message(small, JoinRequest.from_document, "JoinInvalid")
        async with self._writing:
            site, spec = self._authenticate(request)  # it may have been replaced meanwhile
            assert spec.invitation is not None
            stored = self._store.find_proposal(site)
            new = KeyProposal(
                invitation=spec.invitation.digest, key=sent.key, public_key=sent.public_key
            )
            try:
                check_proposal(site, spec, stored, new, datetime.now(UTC))
            except RequestError as error:
                _log.warning(
                    "%s: refused to let an agent join (%s); ask its owner", site, error.reason
                )
                raise
            if stored != new and not spec.invitation.used:
                await self._store.write_proposal(site, new)
        return web.json_response(JoinAnswer(is_registered=spec.invitation.used).to_document())

    def _find_site(self, request: web.Request) -> str | None:
        specs = self._store.invited_sites().items()
        tokens = {
            name: [spec.invitation.digest]
            for name, spec in specs
            if spec.invitation and spec.is_invited
        }
        return keys.authenticate(request.headers.get("Authorization", ""), tokens)

    def _authenticate(self, request: web.Request) -> tuple[str, SiteSpec]:
        if (site := self._find_site(request)) is None:
            why = "it was altered or replaced, or the coordinator has not applied it yet"
            message = f"the gateway does not know this invitation: {why}"
            raise RequestError(403, "InvitationUnknown", message)
        return site, self._store.invited_sites()[site]

    def _count(self, site: str | None) -> None:
        if time.monotonic() - self._counting_since >= 60:
            self._counts, self._counting_since = Counter(), time.monotonic()
        self._counts[site] += 1
        if self._counts[site] > REQUESTS_PER_MINUTE:
            raise RequestError(429, "TooManyRequests", "too many attempts to join; wait a minute")
