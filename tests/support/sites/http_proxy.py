"""A reverse proxy with keep-alive, which answers by itself the requests that a test chooses."""

import contextlib
import http.client
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from fedoperator.sites.agent.transport import retry_pacing


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    headers: Mapping[str, str]
    size: int
    body: bytes = field(default=b"", repr=False, compare=False)


@dataclass
class HttpProxy:
    """refuse: the status with which the proxy answers a request, or None to pass it on."""

    refuse: Callable[[Request], int | None]
    port: int = 0
    connections: int = 0
    passed: list[Request] = field(default_factory=list)
    refused: list[Request] = field(default_factory=list)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


@contextlib.contextmanager
def http_proxy(
    gateway: int, refuse: Callable[[Request], int | None] = lambda _: None
) -> Iterator[HttpProxy]:
    """Run a proxy before the gateway at the local port `gateway`."""
    proxy = HttpProxy(refuse)

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle(self) -> None:
            proxy.connections += 1
            with contextlib.suppress(ConnectionError):  # the agent has ended
                super().handle()

        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            request = Request(self.command, self.path, dict(self.headers), len(body), body)
            if status := proxy.refuse(request):
                proxy.refused.append(request)
                self.answer(status, b"<html>secret-page</html>", {}, "secret-phrase")
                return
            proxy.passed.append(request)
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", gateway)) as link:
                link.request(self.command, self.path, body, dict(self.headers))
                got = link.getresponse()
                kept = {k: v for k, v in got.getheaders() if k in ("Content-Type", "Content-Range")}
                self.answer(got.status, got.read(), kept, got.reason)

        do_POST = do_PUT = do_GET  # noqa: N815

        def answer(self, status: int, body: bytes, headers: dict[str, str], phrase: str) -> None:
            self.send_response_only(status, phrase)
            for name, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        proxy.port = server.server_address[1]
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield proxy
        finally:
            server.shutdown()


def refuse_like_a_firewall(request: Request) -> int | None:
    """The OWASP Core Rule Set's default rules for methods and headers."""
    return 403 if request.method == "PUT" or "Content-Range" in request.headers else None


@pytest.fixture
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let this process's clients back off for only 10 ms."""
    monkeypatch.setattr(retry_pacing, "MIN_DELAY", 0.01)
    monkeypatch.setattr(retry_pacing, "MAX_DELAY", 0.01)
