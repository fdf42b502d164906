"""The CAs that the agent trusts, with the same rules on every version of Python."""

import ssl
from dataclasses import dataclass
from pathlib import Path

from fedoperator.common.errors import UnusableFileError
from fedoperator.common.file_stamps import Stamp, read_stamp

_VERIFY_FLAGS = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
"""Like curl, accept an issuing CA without its root, and roots that bend RFC 5280, like those of
many TLS-inspecting proxies, which Python refuses by default."""


@dataclass(frozen=True, slots=True)
class Trust:
    """Trusts only the CAs in `file`, or else the system's.

    Args:
        is_in_secret: Whether `file` is a key of a mounted Secret. Such a key may come and go, and
            Helm leaves it empty when its value is removed; both mean the system's CAs.
    """

    file: Path | None = None
    is_in_secret: bool = False

    def find_file(self) -> Path | None:
        """The file that is in effect now, or None for the system's CAs."""
        if self.file is None or not self.is_in_secret:
            return self.file
        try:
            return self.file if self.file.stat().st_size else None
        except FileNotFoundError:
            return None

    @property
    def setting(self) -> str:
        """What the site's owner sets to name CAs."""
        return "site.caFile (or ca.crt in the site's Secret)" if self.is_in_secret else "--ca"

    def read_stamp(self) -> Stamp:
        """A value that changes when the CAs do."""
        return read_stamp(self.find_file() or ssl.get_default_verify_paths().cafile or "")

    def create_context(self) -> ssl.SSLContext:
        """A context that verifies the gateway. Raises UnusableFileError."""
        file = self.find_file()
        try:
            context = ssl.create_default_context(cafile=file)
        except OSError as error:
            why = "no certificates" if isinstance(error, ssl.SSLError) else error.strerror
            remedy = "name a PEM file with the CA's certificate"
            raise UnusableFileError(f"{file}: {why}", remedy) from error
        context.verify_flags = _VERIFY_FLAGS
        return context

    def create_proxy_context(self) -> ssl.SSLContext:
        """A context that verifies an https:// proxy. The proxy only carries the gateway's TLS, and
        rarely has the same CA, so the system's CAs count as well. Raises UnusableFileError."""
        context = self.create_context()
        if self.find_file() is not None:
            context.load_default_certs()
        return context
