"""Makes chains of certificates, and serves them as a gateway or a proxy would."""

import contextlib
import ipaddress
import select
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

PEM = serialization.Encoding.PEM
NAMES = x509.IPAddress(ipaddress.ip_address("127.0.0.1")), x509.DNSName("fed.test")


@dataclass(frozen=True)
class Issued:
    """A certificate and its key. `file` also has the certificate's issuers, except for the root."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey
    file: Path
    key_file: Path

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(PEM)

    def save_with_key(self, file: Path) -> None:
        file.write_bytes(self.file.read_bytes() + self.key_file.read_bytes())


@dataclass(frozen=True)
class Pki:
    """Issues certificates into a folder. `days` is their validity, counted from now."""

    folder: Path
    has_key_identifiers: bool = True

    def ca(
        self,
        name: str,
        issuer: Issued | None = None,
        days: tuple[int, int] = (-900, 900),
        *,
        critical: bool = True,
    ) -> Issued:
        usage = x509.KeyUsage(True, False, False, False, False, True, True, False, False)
        return self._issue(
            name, issuer, days, (x509.BasicConstraints(True, None), critical), (usage, True)
        )

    def server(
        self,
        name: str,
        issuer: Issued | None,
        days: tuple[int, int] = (-1, 30),
        extension: x509.ExtensionType | None = None,
    ) -> Issued:
        """A certificate for 127.0.0.1 and fed.test."""
        more = [(extension, False)] if extension else []
        return self._issue(name, issuer, days, (x509.SubjectAlternativeName(NAMES), False), *more)

    def _issue(
        self,
        name: str,
        issuer: Issued | None,
        days: tuple[int, int],
        *extensions: tuple[x509.ExtensionType, bool],
    ) -> Issued:
        key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
        subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        signer, parent = (issuer.key, issuer.certificate.subject) if issuer else (key, subject)
        builder = x509.CertificateBuilder(
            parent, subject, key.public_key(), x509.random_serial_number()
        )
        builder = builder.not_valid_before(now + timedelta(days[0]))
        builder = builder.not_valid_after(now + timedelta(days[1]))
        identifiers = (
            (x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False),
            (x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), False),
        )
        for extension, critical in extensions + (identifiers if self.has_key_identifiers else ()):
            builder = builder.add_extension(extension, critical)
        files = self.folder / f"{name}.crt", self.folder / f"{name}.key"
        issued = Issued(builder.sign(signer, hashes.SHA256()), key, *files)
        chain = b""
        if issuer is not None and issuer.certificate.issuer != issuer.certificate.subject:
            chain = issuer.file.read_bytes()
        issued.file.write_bytes(issued.pem + chain)
        plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        issued.key_file.write_bytes(key.private_bytes(PEM, *plain))
        return issued


@dataclass(frozen=True)
class Server:
    """A server on 127.0.0.1. `heads` are the requests that it has received."""

    port: int
    heads: list[str]


@contextlib.contextmanager
def _serving(
    answer: Callable[[socket.socket], None],
    tls: Issued | None,
    client_ca: Issued | None = None,
    version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3,
) -> Iterator[Server]:
    heads: list[str] = []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if tls is not None:
        context.load_cert_chain(tls.file, tls.key_file)
    context.maximum_version = version
    if client_ca is not None:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(client_ca.file)

    def handle(link: socket.socket, *_: object) -> None:
        with (
            contextlib.suppress(OSError),  # many tests make the client break off
            context.wrap_socket(link, server_side=True) if tls else link as client,
        ):
            if head := client.recv(65536):
                heads.append(head.decode("latin-1"))
                answer(client)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handle) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        try:
            yield Server(server.server_address[1], heads)
        finally:
            server.shutdown()


def answering(
    tls: Issued | None, status: int = 200, **demands: Any
) -> contextlib.AbstractContextManager[Server]:
    """A server that answers every request with the status and `{}`. `demands` are the `client_ca`
    whose certificates it requires, and its highest `version` of TLS."""
    answer = f"HTTP/1.1 {status} X\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{{}}"
    return _serving(lambda client: client.sendall(answer.encode()), tls, **demands)


def tunneling(
    port: int, tls: Issued | None, **demands: Any
) -> contextlib.AbstractContextManager[Server]:
    """A proxy that connects every CONNECT request to `port` on 127.0.0.1."""

    def tunnel(client: socket.socket) -> None:
        client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        with socket.create_connection(("127.0.0.1", port)) as far:
            while ready := select.select([client, far], [], [], 20)[0]:
                if not (data := ready[0].recv(65536)):
                    return
                (far if ready[0] is client else client).sendall(data)

    return _serving(tunnel, tls, **demands)
