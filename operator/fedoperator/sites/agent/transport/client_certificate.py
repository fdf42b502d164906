"""The certificate that a site presents if a proxy before the gateway demands mutual TLS."""

import os
import ssl
from dataclasses import dataclass
from pathlib import Path

from fedoperator.common.errors import UnusableFileError
from fedoperator.sites.agent.transport.errors import ClientCertificateRefused

FILE = "client.pem"

_ALERTS = {
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "the server does not accept it",
    "TLSV1_ALERT_UNKNOWN_CA": "its issuer is not trusted",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it has expired",
    "SSLV3_ALERT_CERTIFICATE_REVOKED": "it was revoked",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "it is not meant for clients",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it is not valid",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it is not valid",
}
_NGINX_TITLES = (b"400 No required SSL certificate was sent", b"400 The SSL certificate error")
"""nginx sends no alert, but completes the handshake and answers with one of these pages."""


@dataclass(frozen=True, slots=True)
class ClientCertificate:
    """`client.pem` in `folder`, with the certificate, its chain and its key. It may come and go.

    Args:
        secret: What messages call the Secret, if the file comes from one.
    """

    folder: Path
    secret: str = ""

    @property
    def file(self) -> Path:
        return self.folder / FILE

    @property
    def _place(self) -> str:
        return f"{FILE} in {self.secret}" if self.secret else str(self.file)

    def load_into(self, context: ssl.SSLContext) -> None:
        """Have `context` present the certificate, if there is one. Raises UnusableFileError."""
        if not os.path.lexists(self.file):
            return
        try:
            context.load_cert_chain(self.file, password="")  # OpenSSL would prompt for one
        except OSError as error:
            why = "no certificate with its key" if isinstance(error, ssl.SSLError) else None
            remedy = "it needs the certificate, its chain and its unencrypted key, in PEM"
            raise UnusableFileError(f"{self._place}: {why or error.strerror}", remedy) from error

    def explain_alert(self, cause: BaseException, gateway: str) -> ClientCertificateRefused | None:
        """The error for a TLS alert about the certificate, or None for any other failure."""
        alert = getattr(cause, "reason", None) if isinstance(cause, ssl.SSLError) else None
        if alert in _ALERTS:
            return self._refuse(gateway, _ALERTS[alert])
        # TLS 1.2 has no alert of its own for a missing certificate.
        if alert == "SSLV3_ALERT_HANDSHAKE_FAILURE" and not os.path.lexists(self.file):
            return self._demand(f"{gateway} refused the TLS handshake, and probably")
        return None

    def explain_page(self, page: bytes, gateway: str) -> ClientCertificateRefused | None:
        """The error for a proxy's page about the certificate, or None for any other page."""
        if not any(title in page for title in _NGINX_TITLES):
            return None
        return self._refuse(gateway, "it has expired, was revoked, or has an untrusted issuer")

    def _refuse(self, gateway: str, why: str) -> ClientCertificateRefused:
        if not os.path.lexists(self.file):
            return self._demand(gateway)
        remedy = "replace it, or ask the coordinator which CAs they accept"
        what = f"{gateway} rejected the client certificate {self._place}"
        return ClientCertificateRefused(f"{what}, because {why}; {remedy}")

    def _demand(self, subject: str) -> ClientCertificateRefused:
        remedy = f"save your organization's certificate and its key as {self._place}"
        return ClientCertificateRefused(f"{subject} requires a client certificate; {remedy}")
