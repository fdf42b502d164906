"""Makes TLS certificates for the tests' gateways with openssl."""

import subprocess
from pathlib import Path

CA = "Test Hospital CA"


def a_certificate(home: Path, name: str, *, days: int = 1) -> tuple[Path, Path]:
    """The files of a certificate for the DNS name or address `name`, and of the certificate's key.
    The certificate is self-signed; its subject and issuer are `CA`.

    days: days until the certificate expires; -1 if it expired yesterday.
    """
    key, request, certificate = (home / f"{name}.{end}" for end in ("key", "csr", "crt"))
    extensions = home / f"{name}.ext"
    kind = "IP" if name[-1].isdigit() else "DNS"
    extensions.write_text(f"basicConstraints=critical,CA:TRUE\nsubjectAltName={kind}:{name}\n")
    _openssl(
        *("req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"),
        *("-subj", f"/CN={CA}", "-keyout", key, "-out", request),
    )
    _openssl(
        *("x509", "-req", "-in", request, "-signkey", key, "-days", days),
        *("-extfile", extensions, "-out", certificate),
    )
    return certificate, key


def _openssl(*words: object) -> None:
    command = ["openssl", *map(str, words)]
    subprocess.run(command, check=True, capture_output=True, timeout=30)
