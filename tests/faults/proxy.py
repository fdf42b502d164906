"""The proxy between one operator and the API server: forwards requests, and causes the planned
faults.

The proxy uses the credentials of the operator's ServiceAccount, so the operator has only the
permissions of the chart. The proxy does not count writes to Leases and events.
"""

import asyncio
import json
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

import aiohttp
from aiohttp import web

from tests.faults.calls import BY_THE_CLOCK, RIGHTS, Call, named, refusal, status
from tests.faults.faults import COUNTED, Fault
from tests.faults.mirror import lines

_PASSED = ("Accept", "Content-Type", "Authorization", "User-Agent")
SETTLED = 0.02
"""Seconds between a reply and a kill `after` the reply, so that the operator has read the reply."""

REMEMBERED = 5
"""The proxy keeps this many answers to each list, so that it can give an old answer later."""

BEHIND = 60.0
"""The proxy gives old lists for at most this many seconds: no real API server is behind for a whole
resync.
"""


class Upstream:
    """The proxy's connections to the API server, without a client certificate."""

    def __init__(self, url: str, context: Any) -> None:
        self.url = url
        self.session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=context, limit=0),
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=10),
            auto_decompress=False,
        )


@dataclass(eq=False)
class Proxy:
    """The proxy of a run, which serves one operator after the other. kill: the function that kills
    the present operator; the proxy calls it in the event loop.
    """

    upstream: Upstream
    kill: Callable[[bool], None]
    faults: Iterable[Fault] = ()
    counts: Counter[str] = field(default_factory=Counter)
    written: list[str] = field(default_factory=list)
    """Every write that the operator requested, in order."""
    verbs: set[tuple[str, str, str]] = field(default_factory=set)
    """(group, resource, verb) of all the operator's requests."""
    hit: list[str] = field(default_factory=list)
    """The faults that happened, and the request at which each happened."""
    abandoned: set[str] = field(default_factory=set)
    """Uids of the Jobs that abandoned requests have created. A request is abandoned if the
    operator was killed or has given up while the proxy delayed the request."""

    def __post_init__(self) -> None:
        self._due: dict[str, dict[int, list[Fault]]] = defaultdict(lambda: defaultdict(list))
        for fault in self.faults:
            self._due[COUNTED[fault.kind]][fault.at].append(fault)
        self.old_lists = 0
        """How many of the next lists of Jobs the proxy answers with the previous answer."""
        self._early_list: bytes | None = None
        """The answer that they get instead if a kill has `listed_before`."""
        self._ending = False
        self._operator = 0
        """Number of the present operator, counted from the first."""
        self._watches: set[asyncio.Task[Any]] = set()
        self._seen: dict[str, deque[bytes]] = {}
        self._stale: dict[str, tuple[bytes, int, float]] = {}
        """URL → an old answer, how many more times the proxy gives it, and until when."""
        self.wrote_at = self.hit_at = self.led_at = self.listed_at = _now()

    async def open(self) -> str:
        """Start the proxy; return its address."""
        self._runner = web.ServerRunner(
            web.Server(self._handle, access_log=None), shutdown_timeout=0.1
        )
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0).start()
        host, port = self._runner.addresses[0][:2]
        return f"http://{host}:{port}"

    async def close(self) -> None:
        self.restarted()
        await self._runner.cleanup()

    def restarted(self) -> None:
        """Prepare the proxy for the next operator, after one has ended."""
        self._operator += 1
        self._ending = False
        self.led_at = self.listed_at = float("inf")
        for watch in self._watches:
            watch.cancel()

    @property
    def misled(self) -> bool:
        """Whether the proxy gave the operator a false answer, or none at all."""
        return any(not one.startswith("killed") for one in self.hit)

    def _next(self, what: str, where: str) -> list[Fault]:
        """Count one event of the kind `what`; return the faults that are due at this event."""
        self.counts[what] += 1
        due = self._due[what].pop(self.counts[what], [])
        for fault in due:
            self.hit.append(f"{fault} ({where})")
            if fault.listed_before:
                self.old_lists = fault.code
            self.hit_at = _now()
        return due

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        call = Call(request.method, request.path, request.query.get("watch") in ("true", "1"))
        body = await request.read()
        group, resource, name = call.resource
        if resource and resource != RIGHTS:
            self.verbs.add((group, resource, call.verb))
        if self._ending:
            return _nothing(request)
        if call.watches:
            return await self._watch(request)
        operator = self._operator
        where = f"{call.verb} {resource} {name or named(body)}".rstrip()
        faults = [] if resource in BY_THE_CLOCK else self._next("request", where)
        if call.writes:
            self.written.append(where)
            self.wrote_at = _now()
            faults += self._next("write", where)
        if call.lists:
            faults += self._next("list", where)
        for fault in faults:
            if fault.kind == "delay":
                await asyncio.sleep(fault.seconds)
            elif fault.kind == "answer":
                return refusal(call.refusal(fault.code))
            elif fault.kind == "kill" and fault.position == "before":
                return self._end(request, fault)
        abandoned = request.transport is None and any(f.kind == "delay" for f in faults)
        asked = await self._ask(request, body)
        if abandoned and resource == "jobs" and asked is not None and asked[0] == 201:
            self.abandoned.add(json.loads(asked[2])["metadata"]["uid"])
        # The API server is away, or a new operator has replaced the operator that sent the request
        if asked is None or operator != self._operator:
            return _nothing(request)
        code, headers, answer = asked
        if resource == "leases" and request.method != "GET" and code < 300:
            self.led_at = min(self.led_at, _now())
        if (resource, call.verb) == ("federatedtrainings", "list"):
            self.listed_at = min(self.listed_at, _now())
        if call.lists and code == 200:
            answer = self._as_it_was(str(request.rel_url), answer, faults)
        for fault in faults:
            if fault.kind == "lose":
                return _nothing(request)
            if fault.kind == "kill" and fault.position == "unanswered":
                return self._end(request, fault)
            if fault.kind == "kill" and fault.position == "after":
                self._ending = True
                asyncio.get_running_loop().call_later(SETTLED, self.kill, fault.stranger)
        return web.Response(status=code, headers=headers, body=answer)

    def _end(self, request: web.BaseRequest, fault: Fault) -> web.Response:
        self._ending = True
        self.kill(fault.stranger)
        return _nothing(request)

    async def _ask(
        self, request: web.BaseRequest, body: bytes
    ) -> tuple[int, dict[str, str], bytes] | None:
        """The API server's answer, or None if the API server is away; the proxy then does not
        answer, either.
        """
        headers = {name: request.headers[name] for name in _PASSED if name in request.headers}
        try:
            async with self.upstream.session.request(
                request.method,
                f"{self.upstream.url}{request.rel_url}",
                headers=headers,
                data=body or None,
                timeout=aiohttp.ClientTimeout(total=30),
            ) as answer:
                kept = ("Content-Type", "Content-Encoding", "Retry-After")
                told = {name: answer.headers[name] for name in kept if name in answer.headers}
                return answer.status, told, await answer.read()
        except aiohttp.ClientError, TimeoutError, OSError:
            return None

    def _as_it_was(self, url: str, answer: bytes, faults: Iterable[Fault]) -> bytes:
        seen = self._seen.setdefault(url, deque(maxlen=REMEMBERED))
        for fault in faults:
            if fault.kind == "stale" and seen:
                old = seen[max(-fault.age, -len(seen))]
                self._stale[url] = (old, fault.code, _now() + BEHIND)
        if self.old_lists and seen:
            self.old_lists -= 1
            self.hit.append("an old list")
            return self._early_list or seen[-1]
        if any(len(self.written) < fault.listed_before for fault in self.faults):
            self._early_list = answer
        seen.append(answer)
        old, times, until = self._stale.get(url, (answer, 0, 0.0))
        if not times or _now() > until:
            return answer
        self._stale[url] = (old, times - 1, until)
        return old

    async def _watch(self, request: web.BaseRequest) -> web.StreamResponse:
        task = asyncio.current_task()
        assert task is not None, "a handler is a task"
        self._watches.add(task)
        response = web.StreamResponse(headers={"Content-Type": "application/json"})
        headers = {name: request.headers[name] for name in _PASSED if name in request.headers}
        try:
            async with self.upstream.session.get(
                f"{self.upstream.url}{request.rel_url}", headers=headers
            ) as answer:
                if answer.status != 200:
                    return web.Response(status=answer.status, body=await answer.read())
                await response.prepare(request)
                async for line in lines(answer.content):
                    if not await self._pass(response, line):
                        break
        except aiohttp.ClientError, TimeoutError, OSError:
            pass  # one end of the connection is gone, so the proxy closes the other end, too
        finally:
            self._watches.discard(task)
        if request.transport is not None:
            request.transport.abort()
        return response

    async def _pass(self, response: web.StreamResponse, line: bytes) -> bool:
        """Forward one event of a watch; return whether the connection stays open."""
        event = json.loads(line)
        if event["type"] in ("BOOKMARK", "ERROR"):
            await response.write(line + b"\n")
            return True
        name = event["object"].get("metadata", {}).get("name", "")
        for fault in self._next("event", f"{event['type']} {name}"):
            if fault.kind in ("late", "freeze"):
                await asyncio.sleep(fault.seconds)
            if fault.kind == "repeat":
                await response.write(line + b"\n")
            if fault.kind == "expire":
                gone = {"type": "ERROR", "object": status(410)}
                await response.write(json.dumps(gone).encode() + b"\n")
            if fault.kind in ("cut", "freeze", "expire"):
                return False
        await response.write(line + b"\n")
        return True


def _nothing(request: web.BaseRequest) -> web.Response:
    """Break the operator's connection without an answer."""
    if request.transport is not None:
        request.transport.abort()
    return web.Response(status=503)


def _now() -> float:
    return asyncio.get_running_loop().time()
