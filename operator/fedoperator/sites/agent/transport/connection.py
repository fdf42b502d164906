"""Sets up connections to the gateway: address validation, proxy and TLS."""

import ipaddress
import ssl
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

import urllib3
from urllib3.util import Url, make_headers, parse_url

from fedoperator.common.errors import UsageError

TIMEOUT = 60.0
"""Seconds without a byte after which the agent gives up a request."""

POOL_SIZE = 8
"""Maximum number of idle connections to the gateway that the agent keeps open."""


def parse_address(url: str) -> Url:
    """Parse the gateway's URL. Raises UsageError if it is invalid, or http to another machine."""
    try:
        address = parse_url(url)
    except urllib3.exceptions.LocationParseError:
        address = Url()
    if address.scheme not in ("http", "https") or not address.host or address.auth or address.query:
        raise UsageError(
            f"{url!r} is not a valid gateway URL; use one like https://fed.example.org"
        )
    if address.scheme == "http" and not is_loopback(address.host):
        raise UsageError(f"{url} would send the key without encryption; use https")
    return address


def is_loopback(host: str) -> bool:
    """Whether `host` is this machine's loopback address, at which no other machine can listen."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def create_tls_context(ca: Path | None) -> ssl.SSLContext:
    """Trust only the CAs in the file `ca`, or else the system's. Raises UsageError."""
    try:
        return ssl.create_default_context(cafile=ca)
    except OSError as error:
        why = "no certificates" if isinstance(error, ssl.SSLError) else error.strerror
        raise UsageError(f"{ca}: {why}; name a PEM file with the CA's certificate") from error


def find_proxy(address: Url) -> str | None:
    """The proxy according to HTTPS_PROXY and NO_PROXY; never one for a loopback address."""
    host = str(address.host)
    if is_loopback(host) or urllib.request.proxy_bypass(str(address.netloc)):
        return None
    proxy = urllib.request.getproxies().get(str(address.scheme))
    return proxy if proxy is None or "://" in proxy else f"http://{proxy}"


def create_pool(
    address: Url, context: ssl.SSLContext | None, cert_reqs: str = "CERT_REQUIRED"
) -> urllib3.PoolManager:
    """A pool of connections to the gateway, through a proxy if one is set."""
    settings: dict[str, Any] = {
        "ssl_context": context,
        "cert_reqs": cert_reqs,
        "maxsize": POOL_SIZE,
        "timeout": urllib3.Timeout(connect=TIMEOUT, read=TIMEOUT),
    }
    proxy = find_proxy(address)
    if proxy is None:
        return urllib3.PoolManager(**settings)
    user = parse_url(proxy).auth
    headers = make_headers(proxy_basic_auth=urllib.parse.unquote(user)) if user else None
    return urllib3.ProxyManager(proxy, proxy_headers=headers, **settings)


def root_cause(error: BaseException) -> BaseException:
    """The error that caused all others in a chain of urllib3's errors."""
    inner = next((arg for arg in error.args if isinstance(arg, Exception)), error.__cause__)
    return error if inner is None else root_cause(inner)


def describe_failure(cause: BaseException) -> str:
    """Why a connection failed, in a few words."""
    if isinstance(cause, TimeoutError | urllib3.exceptions.TimeoutError):
        return f"timed out after {TIMEOUT:.0f} s"
    return str(getattr(cause, "strerror", None) or cause)
