"""Explains a failed connection, and tells the proxy's failures from the gateway's."""

import re
import ssl
from datetime import datetime
from http import HTTPStatus

from urllib3.exceptions import ConnectTimeoutError, HTTPError, ProxyError

from fedoperator.sites.agent.transport import certificate_errors, connection, proxy_settings
from fedoperator.sites.agent.transport.connection import GatewayPool
from fedoperator.sites.agent.transport.errors import GatewayAway, GatewayUnavailable
from fedoperator.sites.agent.transport.proxy_settings import Proxy


def explain(error: HTTPError, pool: GatewayPool, last_seen: datetime | None) -> GatewayUnavailable:
    """Turn urllib3's error into one that says who failed, and what to do about it."""
    cause, proxy, gateway = connection.root_cause(error), pool.proxy, str(pool.address.netloc)
    if isinstance(cause, ssl.SSLCertVerificationError):
        return certificate_errors.explain(cause, pool, is_of_proxy=isinstance(error, ProxyError))
    if pool.certificate and not isinstance(error, ProxyError):
        # With TLS 1.3, an alert comes after the handshake, so it may also be an HTTPS proxy's.
        sender = f"{gateway} or {proxy}" if proxy and proxy.address.scheme == "https" else gateway
        if refused := pool.certificate.explain_alert(cause, sender):
            return refused
    detail = connection.describe_failure(cause)
    if proxy is None:
        if variable := proxy_settings.find_ignored_variable(pool.address):
            detail += f" ({variable} is ignored; set HTTPS_PROXY if this site needs a proxy)"
        return GatewayAway(gateway, f"is not responding: {detail}", last_seen)
    if refusal := re.match(r"Tunnel connection failed: (\d+)", str(cause)):
        return GatewayAway(str(proxy), _describe_refusal(int(refusal[1]), proxy, gateway), None)
    if isinstance(error, ProxyError):
        if isinstance(error.original_error, ConnectTimeoutError):  # also if refused or unresolved
            return GatewayAway(str(proxy), f"is not responding: {detail}", None)
        if re.search("wrong version number|record layer failure", detail):
            return GatewayAway(str(proxy), "does not speak TLS; begin its URL with http://", None)
    # Nothing shows which of the two broke the connection, even if urllib3 blames the proxy.
    return GatewayAway(gateway, f"is not responding through {proxy}: {detail}", last_seen)


def _describe_refusal(status: int, proxy: Proxy, gateway: str) -> str:
    """What the proxy's answer to CONNECT means."""
    if status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
        if proxy.headers:
            remedy = "check them, and that it accepts Basic authentication"
            return f"rejected the user and password (407); {remedy}"
        return "requires authentication (407); put user:password@ in front of its host"
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return f"cannot reach {gateway} ({status})"
    return f"refuses to connect to {gateway} ({status}); ask its administrator to allow that"
