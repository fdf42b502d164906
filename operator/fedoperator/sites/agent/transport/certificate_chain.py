"""Fetches the certificates that the agent has rejected, by a handshake without a request."""

import contextlib
import socket
import ssl
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Self

from urllib3.util import Url
from urllib3.util.ssltransport import SSLTransport

from fedoperator.common.errors import UsageError
from fedoperator.sites.agent.transport.connection import TIMEOUT, GatewayPool
from fedoperator.sites.agent.transport.proxy_settings import Proxy

_MAX_HEAD_BYTES = 65536


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """What messages say about a certificate. `names` are the addresses that it is valid for."""

    subject: str
    issuer: str
    names: tuple[str, ...]
    not_before: datetime
    not_after: datetime

    @classmethod
    def from_info(cls, info: dict[str, Any]) -> Self:
        """Convert the format of `getpeercert`."""
        return cls(
            subject=_format_name(info.get("subject", ())),
            issuer=_format_name(info.get("issuer", ())),
            names=tuple(str(name) for _, name in info.get("subjectAltName", ())),
            not_before=datetime.fromtimestamp(ssl.cert_time_to_seconds(info["notBefore"]), UTC),
            not_after=datetime.fromtimestamp(ssl.cert_time_to_seconds(info["notAfter"]), UTC),
        )


def fetch_chain(pool: GatewayPool, *, is_of_proxy: bool) -> list[Certificate]:
    """The certificate of the gateway or the proxy, followed by its issuers up to a trusted CA, as
    far as there are any. The list is empty if the handshake fails."""
    proxy, trust = pool.proxy, pool.trust
    first_hop = pool.address if proxy is None else proxy.address
    try:
        with contextlib.ExitStack() as stack:
            place = _host(first_hop), first_hop.port or 443
            link = stack.enter_context(socket.create_connection(place, TIMEOUT))
            if is_of_proxy:
                return _shake_hands(link, first_hop, trust.create_proxy_context())
            if proxy is not None:
                if proxy.address.scheme == "https":  # verified, because it gets the password
                    wrap = trust.create_proxy_context().wrap_socket
                    link = stack.enter_context(wrap(link, server_hostname=_host(first_hop)))
                _open_tunnel(link, proxy, pool.address)
            return _shake_hands(link, pool.address, trust.create_context())
    except OSError, ValueError, UsageError:  # the message then lacks only names and dates
        return []


def _open_tunnel(link: socket.socket, proxy: Proxy, address: Url) -> None:
    """Send CONNECT and skip the answer. After a refusal, the handshake fails."""
    target = f"{address.host}:{address.port or 443}"
    headers = "".join(f"{name}: {value}\r\n" for name, value in proxy.headers.items())
    link.sendall(f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{headers}\r\n".encode())
    head = b""
    while not head.endswith((b"\r\n\r\n", b"\n\n")):
        if not (byte := link.recv(1)) or len(head) > _MAX_HEAD_BYTES:
            raise ConnectionError
        head += byte


def _shake_hands(link: socket.socket, address: Url, context: ssl.SSLContext) -> list[Certificate]:
    # OpenSSL builds the chain even if it is told to accept any certificate.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    tls: Any = SSLTransport(link, context, _host(address)).sslobj
    # The public method does not decode the certificates.
    chain = tls._sslobj.get_verified_chain() or ()
    return [Certificate.from_info(certificate.get_info()) for certificate in chain]


def _host(address: Url) -> str:
    return str(address.host).strip("[]").rstrip(".")


def _format_name(name: Any) -> str:
    """The common name and organization of a subject or issuer."""
    fields = {key: value for part in name for key, value in part}
    names = [fields[key] for key in ("commonName", "organizationName") if key in fields]
    return ", ".join(map(repr, names)) or "an unnamed CA"
