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
from fedoperator.sites.agent.transport import certificate_errors, connection
from fedoperator.sites.agent.transport.errors import (
    GatewayAway,
    GatewayRejected,
    GatewayUnavailable,
    RequestCancelled,
)
from fedoperator.sites.agent.transport.pacing import MAX_DELAY, Pacer
from fedoperator.sites.agent.transport.responses import Response, parse_error, read_json
from fedtrain import contract

T = TypeVar("T")

_AGENT_ID = secrets.token_hex(16)
"""Identifies this start of the agent. It is never stored, because a copied folder would copy it."""


class GatewayClient:
    """Makes the requests of one site's agent to the gateway. Any number of threads may share a
    client.

    Each request runs in a thread of its own, so that `stop` ends every wait at once.
    """

    def __init__(self, url: str, site: str, key: str, ca: Path | None = None) -> None:
        """url: the gateway's address. ca: file with the CA's certificate, or None for the system's
        CAs. Raises Refused."""
        self.site = site
        self._address = connection.parse_address(url)
        self._name = str(self._address.netloc)
        context = connection.create_tls_context(ca) if self._address.scheme == "https" else None
        self._pool = connection.create_pool(self._address, context)
        self._headers = {
            "Authorization": keys.authorization_header(site, key),
            "Fedtrain-Agent": contract.VERSION,
            keys.AGENT_HEADER: _AGENT_ID,
            "User-Agent": f"fedtrain/{contract.VERSION}",
        }
        self.pacer = Pacer()
        self._lock = threading.Lock()
        self._running: set[Future[Any]] = set()
        self._stopped = False

    def request(self, method: str, *path: str, **options: Any) -> Any:
        """Make one request, as `start_request` does, and return its answer."""
        return self.start_request(method, *path, **options).result()

    def retry(self, action: Callable[[], T]) -> T:
        """Repeat `action`, which makes a request, until the gateway has done what the request asks.

        Raises GatewayRefuses if a repetition does not help.
        """
        pause = 1.0
        while True:
            try:
                return action()
            except GatewayUnavailable:
                continue  # need not wait here: `start_request` delays the client's next request
            except GatewayRejected as error:
                if not error.retryable:
                    raise
            self.sleep(pause)
            pause = min(2 * pause, MAX_DELAY)

    def start_request(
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
            "body": body if isinstance(body, bytes | None) else self._until_cancelled(body),
        }

        def paced() -> T:
            began = self.pacer.wait_for_turn()
            if self._stopped:
                raise RequestCancelled
            try:
                answer = self._send(request, read)
            except GatewayUnavailable:
                self.pacer.record_failure(began)
                raise
            except GatewayRejected:
                self.pacer.record_response()
                raise
            self.pacer.record_response()
            return answer

        return self.run_in_thread(paced)

    def run_in_thread(self, function: Callable[[], T]) -> Future[T]:
        """Run a function in a thread of its own. `stop` makes the future raise AgentStops, although
        the thread may go on."""
        future: Future[T] = Future()

        def run() -> None:
            with contextlib.suppress(InvalidStateError):  # `cancel` has already ended the future
                try:
                    result = function()
                except BaseException as error:
                    future.set_exception(error)
                else:
                    future.set_result(result)

        with self._lock:
            if self._stopped:
                raise RequestCancelled
            self._running.add(future)
        future.add_done_callback(self._running.discard)
        threading.Thread(target=run, name="fedtrain-request", daemon=True).start()
        return future

    def sleep(self, seconds: float) -> None:
        """Sleep. Raises AgentStops as soon as `stop` or `cancel` is called."""
        self.run_in_thread(lambda: time.sleep(seconds)).result()

    def fork(self) -> Self:
        """A client that shares this client's connections and pauses, but whose `cancel` ends only
        its own requests."""
        branch = copy.copy(self)
        branch._lock, branch._running, branch._stopped = threading.Lock(), set(), False
        return branch

    def stop(self) -> None:
        """End every request and every wait of this client with AgentStops, and let no request begin
        any more."""
        self.pacer.stop()
        self.cancel()

    def cancel(self) -> None:
        """End every request of this client with AgentStops, and let none begin any more."""
        with self._lock:
            self._stopped = True
            running = list(self._running)
        for future in running:
            with contextlib.suppress(InvalidStateError):  # the request has already ended
                future.set_exception(RequestCancelled())

    def _until_cancelled(self, body: Iterable[memoryview]) -> Iterator[memoryview]:
        """The blocks of a request's body. Raises AgentStops after `cancel`, so that the client
        sends no more blocks."""
        for block in body:
            if self._stopped:
                raise RequestCancelled
            yield block

    def _send(self, request: Mapping[str, Any], read: Callable[[Response], T]) -> T:
        """Make one request, and read its answer. Raises GatewayError."""
        try:
            # A redirect is not followed, because another address must not get the key.
            response = self._pool.urlopen(
                **request, redirect=False, retries=False, preload_content=False
            )
            with contextlib.closing(response):
                if response.status >= 300:
                    raise parse_error(response, self._name, self.pacer.last_response_at)
                return read(response)
        except urllib3.exceptions.HTTPError as error:
            cause = connection.root_cause(error)
            if isinstance(cause, ssl.SSLCertVerificationError):
                raise certificate_errors.explain(cause, self._address) from error
            raise self._unreachable_error(
                f"does not answer: {connection.describe_failure(cause)}"
            ) from error
        except ValueError as error:
            raise self._unreachable_error(
                f"does not answer as a gateway of fedtrain: {error}"
            ) from error

    def _unreachable_error(self, what: str) -> GatewayAway:
        return GatewayAway(self._name, what, self.pacer.last_response_at)
