"""Answers the requests of sites.

    GET  /v1/offers?after=MARK      returns all work of the site, after a change or 25 s.
    PUT  /v1/offers/ID              stores the progress of the work that the site reports.
    GET  /v1/offers/ID/model/FILE   returns a file of the global model that the work needs.
    GET  /v1/offers/ID/base/FILE    returns a file of the base model that the work's offer names.
    POST /v1/offers/ID/output       makes a temporary folder for the output of the work.
    PUT  /v1/offers/ID/output/FILE  stores a piece of the output; a receipt publishes the output.

Every request has the site's key in the header `Authorization`; see `fedoperator.sites.keys`. A site
sees only its own work, and cannot find out whether other sites have work. The header
`Fedtrain-Agent-Id` tells two agents with one key apart; see `twins`.
"""

import asyncio
import contextlib
import hashlib
import json
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from aiohttp import web

from fedoperator.local import visible
from fedoperator.objects.remote import Offer, Progress
from fedoperator.rounds.observed import AWAY
from fedoperator.sites import keys
from fedoperator.sites.gateway import receiving
from fedoperator.sites.gateway.allowed import RECEIPT_LIMIT
from fedoperator.sites.gateway.basemodels import BaseModels
from fedoperator.sites.gateway.models import model_of
from fedoperator.sites.gateway.refusals import RequestRefused, as_json
from fedoperator.sites.gateway.silence import SILENCE, Heard
from fedoperator.sites.gateway.transfer import Transfer
from fedoperator.sites.gateway.twins import Seat
from fedoperator.sites.gateway.works import SiteWork, Works, found, report

PATIENCE = 25.0
"""Seconds for which the gateway keeps a request for work open until the work changes. Load
balancers close silent connections after 60 s."""

_log = logging.getLogger(__name__)

Handler = Callable[[web.Request, str], Awaitable[web.StreamResponse]]
"""Answers a request of the site whose name is the second argument."""


class Gateway:
    """The gateway's HTTP application. exchange: the folder with the models and updates of all
    trainings. silence: time without a request after which a site is away. base: the folder with the
    base model under `fedtrain run`, where it is not on the exchange."""

    def __init__(
        self, works: Works, exchange: Path, silence: timedelta = SILENCE, base: Path | None = None
    ) -> None:
        self._works = works
        self._exchange = exchange
        self._bases = BaseModels(exchange, base)
        self._silence = silence
        self.heard = Heard(silence)
        self.seats: defaultdict[str, Seat] = defaultdict(Seat)
        self._ends = asyncio.Event()

    def application(self) -> web.Application:
        transfer = Transfer(self._works, self._exchange, self._bases)
        work = "/v1/offers/{id}"
        application = web.Application(middlewares=[as_json], client_max_size=RECEIPT_LIMIT)
        application.add_routes(
            [
                web.get("/v1/offers", self._known(self._list)),
                web.put(work, self._known(self._report)),
                web.get(f"{work}/model/{{file}}", self._known(transfer.model)),
                web.get(f"{work}/base/{{file:.+}}", self._known(transfer.send_base)),
                web.post(f"{work}/output", self._known(transfer.begin)),
                web.put(f"{work}/output/{{file}}", self._known(transfer.receive)),
            ]
        )
        application.on_response_prepare.append(self._prepare)
        return application

    async def end(self, grace: float) -> None:
        """Answer all sites that wait for work, and let transfers go on for at most `grace` seconds.

        Each connection closes after its present request. The site's next request waits at the
        listening socket until the next gateway runs.
        """
        self._ends.set()
        if requests := self.heard.requests():
            await asyncio.wait(requests, timeout=grace)

    async def watch(self) -> None:
        """Until the task is cancelled, note in the progress of a silent site's work that the site
        is away."""
        while True:
            await asyncio.sleep(self._silence.total_seconds() / 20)
            for site, works in self._works.listed().items():
                sentence = self.heard.away(site)
                for work in works.values():
                    if sentence is not None and work.progress.reason != AWAY:
                        with contextlib.suppress(RequestRefused):
                            # Ignore withdrawn work; `watch` soon repeats a failed write.
                            await report(self._works, work, work.progress.held_up(AWAY, sentence))

    def _known(self, handler: Handler) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
        """Wrap a handler: check the site's key in a request, then call the handler with the name of
        the site."""

        async def answer(request: web.Request) -> web.StreamResponse:
            site = keys.site_of(request.headers.get("Authorization", ""), self._works.keys())
            if site is None:
                sentence = "the coordinator does not know this key; add it to the FederatedSite"
                raise RequestRefused(401, "KeyUnknown", sentence)
            await self._admit(request, site)
            await self._hear(request, site)
            return await handler(request, site)

        return answer

    async def _prepare(self, _: web.Request, response: web.StreamResponse) -> None:
        if self._ends.is_set():
            response.force_close()
            response.headers["Connection"] = "close"  # `force_close` comes too late to set it

    async def _admit(self, request: web.Request, site: str) -> None:
        """Refuse a site's second agent, and tell the coordinator and the first agent about it.
        Agents of version 0.1.0 send no id, and are always admitted."""
        agent, seat = _agent_of(request), self.seats[site]
        if not agent or await seat.admit(agent):
            return
        if _is_open(request):  # otherwise this is a late request of an agent that has ended
            seat.report(datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"))
            _log.warning("%s: refused a second agent with this site's key; ask its owner", site)
        raise RequestRefused(423, "SecondAgent", f"another agent is connected as {site}")

    async def _hear(self, request: web.Request, site: str) -> None:
        """Note that the site is connected, and restore the progress of its work if the site was
        away."""
        agent = visible.line(request.headers.get("Fedtrain-Agent", "unknown")[:40])
        is_other_version = self.heard.agents.get(site) != agent
        if self.heard.begin(site, agent) or is_other_version:
            _log.info("%s has connected; its agent has version %s", site, agent)
        for work in self._works.listed().get(site, {}).values():
            if work.progress.reason == AWAY:
                with contextlib.suppress(RequestRefused):
                    # Ignore withdrawn work; the site's next request repeats a failed write.
                    await report(self._works, work, work.progress.resumed())

    async def _list(self, request: web.Request, site: str) -> web.StreamResponse:
        """Answer with all work of the site. If the site knows all its work already, first wait for
        a change."""
        agent, seat = _agent_of(request), self.seats[site]
        # An agent returns the mark unread, so the mark can also carry the nonce of a challenge.
        known, _, nonce = request.query.get("after", "").partition(".")
        if agent:
            seat.confirm(nonce)
            seat.polls += 1
        else:
            seat = Seat()
        poll, events = seat.polls, (self._works.change(site), seat.news, self._ends)
        answer = _with_refusal(await self._offered(site), seat)
        if answer["mark"] == known and not seat.nonce:
            await _wait_for_any(events, PATIENCE)
            answer = _with_refusal(await self._offered(site), seat)
        if agent and not _is_open(request):
            seat.leave(agent, poll)
        if seat.nonce and agent == seat.agent:
            answer["mark"] += f".{seat.nonce}"
        return web.json_response(answer)

    async def _offered(self, site: str) -> dict[str, Any]:
        works = self._works.listed().get(site, {})
        return await asyncio.to_thread(_answer, works, self._exchange, self._bases)

    async def _report(self, request: web.Request, site: str) -> web.StreamResponse:
        """Store the progress that the site reports."""
        work = found(self._works, site, request.match_info["id"])
        try:
            document = json.loads(await receiving.text(request))
            progress = Progress.from_document(document, of_a_site=True)
        except (ValueError, RecursionError) as error:
            raise RequestRefused(400, "ProgressInvalid", str(error)[:300]) from error
        await report(self._works, work, progress)
        return web.Response(status=204)


def _agent_of(request: web.Request) -> str:
    return request.headers.get(keys.AGENT_HEADER, "")[:64]


def _is_open(request: web.Request) -> bool:
    return request.transport is not None and not request.transport.is_closing()


async def _wait_for_any(events: Iterable[asyncio.Event], seconds: float) -> None:
    waits = [asyncio.create_task(event.wait()) for event in events]
    try:
        await asyncio.wait(waits, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()


def _with_refusal(answer: dict[str, Any], seat: Seat) -> dict[str, Any]:
    """Add to an answer when a second agent was refused, if one was."""
    if not seat.refused:
        return answer
    return {**answer, "mark": f"{answer['mark']}-{seat.refused}", "secondAgent": seat.refused}


def _answer(works: Mapping[str, SiteWork], exchange: Path, bases: BaseModels) -> dict[str, Any]:
    """The answer to a request for work: all work of the site, and `mark`, a hash of this work."""
    offers = {}
    for name, work in sorted(works.items()):
        try:
            sizes = model_of(work.offer.task, exchange).sizes
        except FileNotFoundError:
            # The aggregator has deleted the model, or a network volume does not show it yet.
            continue
        state = work.progress.state
        offers[name] = {"offer": work.offer.to_document(), "files": dict(sizes), "state": state}
        if work.offer.base is not None:
            offers[name] |= _describe_base(work.offer, bases)
    text = json.dumps(offers, sort_keys=True)
    return {"mark": hashlib.sha256(text.encode()).hexdigest()[:32], "work": offers}


def _describe_base(offer: Offer, bases: BaseModels) -> dict[str, Any]:
    """The sizes of the base model's files, and the offer with their sum, which the consent
    covers."""
    assert offer.base is not None
    sizes = {name: path.stat().st_size for name, path in bases.find_files(offer).items()}
    base = offer.base.model_copy(update={"size": sum(sizes.values())})
    return {"offer": replace(offer, base=base).to_document(), "baseFiles": sizes}
