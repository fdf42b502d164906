"""Sets up connections to the gateway: proxy and TLS."""

import threading
from pathlib import Path
from typing import Any

import urllib3
from urllib3.util import Url

from fedoperator.common.errors import UnusableFileError
from fedoperator.sites.agent.transport.errors import GatewayUntrusted
from fedoperator.sites.agent.transport.proxy_settings import Proxy, find_proxy
from fedoperator.sites.agent.transport.trust import Trust

TIMEOUT = 60.0
"""Seconds without a byte after which the agent gives up a request."""

POOL_SIZE = 16
"""Maximum number of idle connections to the gateway that the agent keeps open."""


class GatewayPool:
    """Connections to the gateway, which are replaced whenever the trusted CAs change.

    Raises UsageError for an unusable CA file or proxy setting.
    """

    def __init__(self, address: Url, ca: Path | Trust | None) -> None:
        self.address = address
        self.trust = ca if isinstance(ca, Trust) else Trust(ca)
        self.proxy = find_proxy(address)
        self._lock = threading.Lock()
        self._stamp = self.trust.read_stamp()
        self._pool = create_pool(address, self.trust, self.proxy)

    def urlopen(self, method: str, url: str, **options: Any) -> urllib3.BaseHTTPResponse:
        """Make a request like urllib3. Raises GatewayUntrusted while the CA file is unusable,
        because its owner may have removed a CA on purpose."""
        with self._lock:
            if (stamp := self.trust.read_stamp()) != self._stamp:
                try:
                    self._pool = create_pool(self.address, self.trust, self.proxy)
                except UnusableFileError as error:
                    raise GatewayUntrusted(error.cause, error.remedy) from error
                self._stamp = stamp
            pool = self._pool
        return pool.urlopen(method, url, **options)


def create_pool(address: Url, trust: Trust, proxy: Proxy | None) -> urllib3.PoolManager:
    """A pool of connections to the gateway. Raises UnusableFileError."""
    settings: dict[str, Any] = {
        "ssl_context": trust.create_context() if address.scheme == "https" else None,
        "cert_reqs": "CERT_REQUIRED",
        "maxsize": POOL_SIZE,
        "timeout": urllib3.Timeout(connect=TIMEOUT, read=TIMEOUT),
    }
    if proxy is None:
        return urllib3.PoolManager(**settings)
    if proxy.address.scheme == "https":
        settings["proxy_ssl_context"] = trust.create_proxy_context()
    return urllib3.ProxyManager(proxy.address.url, proxy_headers=proxy.headers, **settings)


def root_cause(error: BaseException) -> BaseException:
    """The error that caused all others in a chain of urllib3's errors."""
    inner = next((arg for arg in error.args if isinstance(arg, Exception)), error.__cause__)
    return error if inner is None else root_cause(inner)


def describe_failure(cause: BaseException) -> str:
    """Why a connection failed, in a few words."""
    if isinstance(cause, TimeoutError | urllib3.exceptions.TimeoutError):
        return f"timed out after {TIMEOUT:.0f} s"
    return str(getattr(cause, "strerror", None) or cause)
