"""Sends the agent's requests to the gateway, by HTTP/1.1 and with the site's key.

A request fails if no byte arrives for 60 s; it has no other time limit.
"""

import contextlib
import copy
import secrets
import ssl
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, InvalidStateError
from pathlib import Path
from typing import Any, Self, TypeVar

import urllib3

from fedoperator.sites import keys
from fedoperator.sites.agent import certificate, connection
from fedoperator.sites.agent.answers import Response, read_json, refusal
from fedoperator.sites.agent.errors import AgentStops, GatewayAway, GatewayRefuses, Unanswered
from fedoperator.sites.agent.pace import LONGEST, Pace
from fedtrain import contract

T = TypeVar("T")

_AGENT_ID = secrets.token_hex(16)
"""Identifies this start of the agent. It is never stored, because a copied folder would copy it."""


class Client:
    """Makes the requests of one site's agent to the gateway. Any number of threads may share a
    client.

    Each request runs in a thread of its own, so that `stop` ends every wait at once.
    """

    def __init__(self, url: str, site: str, key: str, ca: Path | None = None) -> None:
        """url: the gateway's address. ca: file with the CA's certificate, or None for the system's
        CAs. Raises Refused."""
        self.site = site
        self._address = connection.address_of(url)
        self._name = str(self._address.netloc)
        context = connection.context_of(ca) if self._address.scheme == "https" else None
        self._pool = connection.pool_of(self._address, context)
        self._headers = {
            "Authorization": keys.header_of(site, key),
            "Fedtrain-Agent": contract.VERSION,
            keys.AGENT_HEADER: _AGENT_ID,
            "User-Agent": f"fedtrain/{contract.VERSION}",
        }
        self.pace = Pace()
        self._lock = threading.Lock()
        self._running: set[Future[Any]] = set()
        self._stopped = False

    def request(self, method: str, *path: str, **options: Any) -> Any:
        """Make one request, as `start` does, and return its answer."""
        return self.start(method, *path, **options).result()

    def repeat(self, action: Callable[[], T]) -> T:
        """Repeat `action`, which makes a request, until the gateway has done what the request asks.

        Raises GatewayRefuses if a repetition does not help.
        """
        pause = 1.0
        while True:
            try:
                return action()
            except Unanswered:
                continue  # need not wait here: `start` delays the client's next request
            except GatewayRefuses as error:
                if not error.passes:
                    raise
            self.wait(pause)
            pause = min(2 * pause, LONGEST)

    def start(
        self,
        method: str,
        *path: str,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes | Iterable[memoryview] | None = None,
        read: Callable[[Response], T] = read_json,
    ) -> Future[T]:
        """Begin one request to the gateway's URL /v1/PATH, and return a future. The future has the
        result of `read`, which reads the answer.

        body: bytes; or blocks of bytes, with their sum as `Content-Length` in `headers`. The future
        raises Unanswered if nothing was done, and GatewayRefuses. After Unanswered, the client
        delays its next request by 1 to 60 s. `read` may raise ValueError if the gateway would never
        give such an answer.
        """
        parts = "/".join(urllib.parse.quote(part, safe="") for part in path)
        fields = f"?{urllib.parse.urlencode(query)}" if query else ""
        request = {
            "method": method,
            "url": f"{self._address.url.rstrip('/')}/v1/{parts}{fields}",
            "headers": {**self._headers, **(headers or {})},
            "body": body if isinstance(body, bytes | None) else self._while_wanted(body),
        }

        def paced() -> T:
            began = self.pace.turn()
            if self._stopped:
                raise AgentStops
            try:
                answer = self._exchange(request, read)
            except Unanswered:
                self.pace.failed(began)
                raise
            except GatewayRefuses:
                self.pace.answered()
                raise
            self.pace.answered()
            return answer

        return self.run(paced)

    def run(self, function: Callable[[], T]) -> Future[T]:
        """Run a function in a thread of its own. `stop` makes the future raise AgentStops, although
        the thread may go on."""
        future: Future[T] = Future()

        def run() -> None:
            with contextlib.suppress(InvalidStateError):  # `give_up` has already ended the future
                try:
                    result = function()
                except BaseException as error:
                    future.set_exception(error)
                else:
                    future.set_result(result)

        with self._lock:
            if self._stopped:
                raise AgentStops
            self._running.add(future)
        future.add_done_callback(self._running.discard)
        threading.Thread(target=run, name="fedtrain-request", daemon=True).start()
        return future

    def wait(self, seconds: float) -> None:
        """Sleep. Raises AgentStops as soon as `stop` or `give_up` is called."""
        self.run(lambda: time.sleep(seconds)).result()

    def branch(self) -> Self:
        """A client that shares this client's connections and pauses, but whose `give_up` ends only
        its own requests."""
        branch = copy.copy(self)
        branch._lock, branch._running, branch._stopped = threading.Lock(), set(), False
        return branch

    def stop(self) -> None:
        """End every request and every wait of this client with AgentStops, and let no request begin
        any more."""
        self.pace.stop()
        self.give_up()

    def give_up(self) -> None:
        """End every request of this client with AgentStops, and let none begin any more."""
        with self._lock:
            self._stopped = True
            running = list(self._running)
        for future in running:
            with contextlib.suppress(InvalidStateError):  # the request has already ended
                future.set_exception(AgentStops())

    def _while_wanted(self, body: Iterable[memoryview]) -> Iterator[memoryview]:
        """The blocks of a request's body. Raises AgentStops after `give_up`, so that the client
        sends no more blocks."""
        for block in body:
            if self._stopped:
                raise AgentStops
            yield block

    def _exchange(self, request: Mapping[str, Any], read: Callable[[Response], T]) -> T:
        """Make one request, and read its answer. Raises GatewayError."""
        try:
            # A redirect is not followed, because another address must not get the key.
            response = self._pool.urlopen(
                **request, redirect=False, retries=False, preload_content=False
            )
            with contextlib.closing(response):
                if response.status >= 300:
                    raise refusal(response, self._name, self.pace.heard)
                return read(response)
        except urllib3.exceptions.HTTPError as error:
            cause = connection.cause_of(error)
            if isinstance(cause, ssl.SSLCertVerificationError):
                raise certificate.explained(cause, self._address) from error
            raise self._away(f"does not answer: {connection.sentence_of(cause)}") from error
        except ValueError as error:
            raise self._away(f"does not answer as a gateway of fedtrain: {error}") from error

    def _away(self, what: str) -> GatewayAway:
        return GatewayAway(self._name, what, self.pace.heard)
