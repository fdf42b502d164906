"""Explains why the gateway's certificate was rejected: who issued it, or when it expired.

Python decodes only certificates that it has verified, so the agent connects twice without sending a
request: first to get the certificate, and then to verify exactly that one.
"""

import ssl
from datetime import UTC, datetime
from socket import socket
from typing import Any

import urllib3
from urllib3.util import Url

from fedoperator.sites.agent.transport.connection import create_pool
from fedoperator.sites.agent.transport.errors import (
    CertificateExpired,
    GatewayUnavailable,
    GatewayUntrusted,
)

_EXPIRED = 10  # X509_V_ERR_CERT_HAS_EXPIRED of OpenSSL
_WRONG_NAME = 62, 64  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH
_NO_CHECK_TIME = 0x200000  # X509_V_FLAG_NO_CHECK_TIME


def explain(error: ssl.SSLCertVerificationError, address: Url) -> GatewayUnavailable:
    """Turn a verification error into a message that says what to do."""
    certificate = _fetch_certificate(address)
    if error.verify_code == _EXPIRED:
        when = certificate.get("notAfter")
        at = when and datetime.fromtimestamp(ssl.cert_time_to_seconds(when), UTC)
        since = f" on {at:%Y-%m-%d at %H:%M} UTC" if at else ""
        message = f"the certificate of {address.netloc} expired{since}; its owner must renew it"
        return CertificateExpired(message)
    if error.verify_code in _WRONG_NAME:
        names = ", ".join(name for _, name in certificate.get("subjectAltName", ()))
        message = f"the certificate of {address.netloc} is for {names or 'another address'}"
        return GatewayUntrusted(f"{message}; use the address in the certificate")
    issuer = _format_issuer(certificate.get("issuer", ()))
    message = f"the certificate of {address.netloc} was issued by {issuer}, which is not trusted"
    return GatewayUntrusted(f"{message} ({error.verify_message}); name the CA's file with --ca")


def _format_issuer(issuer: Any) -> str:
    """The common name and organization of an issuer from `getpeercert`."""
    fields = {name: value for part in issuer for name, value in part}
    names = [fields[name] for name in ("commonName", "organizationName") if name in fields]
    return ", ".join(map(repr, names)) or "an unknown CA"


def _fetch_certificate(address: Url) -> dict[str, Any]:
    """The gateway's decoded certificate, or {} if the connection fails."""
    try:
        first = _probe(address, None)
        return _probe(address, first.binary).decoded if first else {}
    except urllib3.exceptions.HTTPError:
        return {}


class _PeerCertificate(Exception):
    """Carries a certificate out of urllib3 before urllib3 sends a request."""

    def __init__(self, connection: ssl.SSLSocket) -> None:
        self.binary = connection.getpeercert(binary_form=True)
        self.decoded: dict[str, Any] = connection.getpeercert() or {}


class _ProbeContext(ssl.SSLContext):
    """Makes a TLS connection, and raises _Seen instead of returning the connection."""

    def wrap_socket(self, sock: socket, *args: Any, **options: Any) -> ssl.SSLSocket:
        with super().wrap_socket(sock, *args, **options) as connection:
            raise _PeerCertificate(connection)


def _probe(address: Url, trusted: bytes | None) -> _PeerCertificate:
    """Connect without sending a request, and accept only `trusted`, or anything for None."""
    context = _ProbeContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    if trusted is not None:
        context.load_verify_locations(cadata=trusted)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | _NO_CHECK_TIME
    cert_reqs = "CERT_NONE" if trusted is None else "CERT_REQUIRED"
    try:
        create_pool(address, context, cert_reqs).request("GET", address.url, retries=False)
    except _PeerCertificate as certificate:
        return certificate
    raise AssertionError
