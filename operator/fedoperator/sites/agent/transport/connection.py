"""Sets up connections to the gateway: proxy and TLS."""

import threading
from pathlib import Path
from typing import Any

import urllib3
from urllib3.util import Url

from fedoperator.common.errors import UnusableFileError
from fedoperator.common.file_stamps import Stamp, read_stamp
from fedoperator.sites.agent.transport.client_certificate import ClientCertificate
from fedoperator.sites.agent.transport.errors import GatewayUntrusted
from fedoperator.sites.agent.transport.proxy_settings import find_proxy
from fedoperator.sites.agent.transport.trust import Trust

TIMEOUT = 60.0
"""Seconds without a byte after which the agent gives up a request."""

POOL_SIZE = 16
"""Maximum number of idle connections to the gateway that the agent keeps open."""


class GatewayPool:
    """Connections to the gateway, which are replaced whenever the trusted CAs or the site's
    certificate change.

    Raises UsageError if one of these files or a proxy setting is unusable.
    """

    def __init__(
        self, address: Url, ca: Path | Trust | None, certificate: ClientCertificate | None = None
    ) -> None:
        self.address = address
        self.trust = ca if isinstance(ca, Trust) else Trust(ca)
        self.certificate = certificate
        self.proxy = find_proxy(address)
        self._lock = threading.Lock()
        self._stamps = self._read_stamps()
        self._pool = self._create_pool()

    def urlopen(self, method: str, url: str, **options: Any) -> urllib3.BaseHTTPResponse:
        """Make a request like urllib3. Raises GatewayUntrusted while one of the files is unusable,
        because its owner may have removed a CA or the certificate on purpose."""
        with self._lock:
            if (stamps := self._read_stamps()) != self._stamps:
                try:
                    self._pool = self._create_pool()
                except UnusableFileError as error:
                    raise GatewayUntrusted(error.cause, error.remedy) from error
                self._stamps = stamps
            pool = self._pool
        return pool.urlopen(method, url, **options)

    def _read_stamps(self) -> tuple[Stamp, Stamp]:
        own = read_stamp(self.certificate.file) if self.certificate else None
        return self.trust.read_stamp(), own

    def _create_pool(self) -> urllib3.PoolManager:
        """Raises UnusableFileError."""
        proxy = self.proxy
        context = self.trust.create_context() if self.address.scheme == "https" else None
        if context is not None and self.certificate is not None:
            self.certificate.load_into(context)
        settings: dict[str, Any] = {
            "ssl_context": context,
            "cert_reqs": "CERT_REQUIRED",
            "maxsize": POOL_SIZE,
            "timeout": urllib3.Timeout(connect=TIMEOUT, read=TIMEOUT),
        }
        if proxy is None:
            return urllib3.PoolManager(**settings)
        if proxy.address.scheme == "https":
            settings["proxy_ssl_context"] = self.trust.create_proxy_context()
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
