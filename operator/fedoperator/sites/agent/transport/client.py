"""Sends the agent's requests to the gateway, by HTTP/1.1 and with the site's key.

A request fails if no byte arrives for 60 s; it has no other time limit.
"""

import contextlib
import copy
import secrets
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, InvalidStateError
from pathlib import Path
from typing import Any, Self, TypeVar

import urllib3

from fedoperator.common import backoff
from fedoperator.sites import keys
from fedoperator.sites.agent.transport import connection, connection_errors
from fedoperator.sites.agent.transport.errors import (
    GatewayAway,
    GatewayRejected,
    GatewayUnavailable,
    RequestCancelled,
)
from fedoperator.sites.agent.transport.responses import Response, parse_error, read_json
from fedoperator.sites.agent.transport.retry_pacing import MAX_DELAY, Pacer
from fedoperator.sites.agent.transport.trust import Trust
from fedtrain import contract

T = TypeVar("T")

_AGENT_ID = secrets.token_hex(16)
"""Identifies this start of the agent. It is never stored, because a copied folder would copy it."""


class GatewayClient:
    """A thread-safe client for the gateway at `url`, trusting only the file `ca` if given.

    Each request runs in its own thread, so that `stop` ends every wait at once.
    """

    def __init__(self, url: str, site: str, key: str, ca: Path | Trust | None = None) -> None:
        self.site = site
        self._address = connection.parse_address(url)
        self._name = str(self._address.netloc)
        self._pool = connection.GatewayPool(self._address, ca)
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

    def use_key(self, key: str) -> None:
        """Send another key with later requests, including those of forks."""
        self._headers["Authorization"] = keys.authorization_header(self.site, key)

    def request(self, method: str, *path: str, **options: Any) -> Any:
        """Make a request like `start_request`, and wait for its result."""
        return self.start_request(method, *path, **options).result()

    def retry(self, action: Callable[[], T]) -> T:
        """Repeat a request until it succeeds. Raises GatewayRejected if retrying cannot help."""
        failures = 0
        while True:
            try:
                return action()
            except GatewayUnavailable:
                continue  # need not wait here: `start_request` delays the client's next request
            except GatewayRejected as error:
                if not error.retryable:
                    raise
            failures += 1
            self.sleep(backoff.delay(failures, 1.0, MAX_DELAY))

    def start_request(
        self,
        method: str,
        *path: str,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes | Iterable[memoryview] | None = None,
        read: Callable[[Response], T] = read_json,
    ) -> Future[T]:
        """Start a request to /v1/PATH, and return a future for the result of `read`.

        A `body` given in blocks needs a `Content-Length` header. `read` may raise ValueError for a
        response that no gateway would send. The future raises GatewayRejected, or
        GatewayUnavailable if nothing was done, after which the next request is delayed by 1 to 60
        s.
        """
        parts = "/".join(urllib.parse.quote(part, safe="") for part in path)
        fields = f"?{urllib.parse.urlencode(query)}" if query else ""
        request = {
            "method": method,
            "url": f"{self._address.url.rstrip('/')}/v1/{parts}{fields}",
            "headers": {**self._headers, **(headers or {})},
            "body": body if isinstance(body, bytes | None) else self._until_cancelled(body),
        }

        def send_in_turn() -> T:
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

        return self.run_in_thread(send_in_turn)

    def run_in_thread(self, function: Callable[[], T]) -> Future[T]:
        """Run a function in a thread. `stop` cancels the future, but not the thread."""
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
        """Sleep. Raises RequestCancelled as soon as `stop` or `cancel` is called."""
        self.run_in_thread(lambda: time.sleep(seconds)).result()

    def fork(self) -> Self:
        """A client that shares connections and pacing, but can be cancelled on its own."""
        fork = copy.copy(self)
        fork._lock, fork._running, fork._stopped = threading.Lock(), set(), False
        return fork

    def stop(self) -> None:
        """Like `cancel`, but also for requests of forks that are waiting for their turn."""
        self.pacer.stop()
        self.cancel()

    def cancel(self) -> None:
        """End this client's requests with RequestCancelled, and allow no new ones."""
        with self._lock:
            self._stopped = True
            running = list(self._running)
        for future in running:
            with contextlib.suppress(InvalidStateError):  # the request has already ended
                future.set_exception(RequestCancelled())

    def _until_cancelled(self, body: Iterable[memoryview]) -> Iterator[memoryview]:
        """Yield the blocks of a body, and stop sending as soon as the client is cancelled."""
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
            last_seen = self.pacer.last_response_at
            raise connection_errors.explain(error, self._pool, last_seen) from error
        except ValueError as error:
            raise self._unreachable_error(f"is not a fedtrain gateway: {error}") from error

    def _unreachable_error(self, what: str) -> GatewayAway:
        return GatewayAway(self._name, what, self.pacer.last_response_at)
