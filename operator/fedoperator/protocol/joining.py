"""An invitation, and the messages with which a site joins and gets its roster."""

import base64
import hashlib
import re
from dataclasses import dataclass, field
from typing import Annotated, Self

from pydantic import Field, StrictBool

from fedoperator.api.base import NAME_LIMIT, NAME_PATTERN
from fedoperator.api.site import MAX_ROSTER_LENGTH, Key, PublicKey
from fedoperator.common.errors import UsageError
from fedoperator.protocol.message import Message

_PREFIX = "fedtrain1"
_FORMAT = re.compile(
    rf"{_PREFIX}\.([-a-z0-9]{{1,{NAME_LIMIT}}})\.([0-9a-f]{{64}})\.([01])((?:\.[-\w]+)+)", re.ASCII
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Invitation:
    """What a site needs to join. It never has a roster's fingerprint, which must come from the
    other members.

    Args:
        needs_roster: Whether the site makes a signing key, and runs nothing without a roster.
        authorities: The only CAs to trust for the gateway, in DER; none means the system's. They
            are here whole, because servers do not send their root, so a digest would not do.
    """

    url: str
    name: str
    token: str = field(repr=False)
    needs_roster: bool
    authorities: tuple[bytes, ...] = ()

    def to_text(self) -> str:
        """One word that no shell changes. Its checksum detects damage, but not forgery."""
        parts = (base64.urlsafe_b64encode(one) for one in (self.url.encode(), *self.authorities))
        encoded = ".".join(part.decode().rstrip("=") for part in parts)
        body = f"{_PREFIX}.{self.name}.{self.token}.{self.needs_roster:d}.{encoded}"
        return f"{body}.{_compute_checksum(body)}"

    @classmethod
    def from_text(cls, text: str) -> Self:
        """Read an invitation, even if a mail has wrapped it. Raises UsageError, which never quotes
        the text."""
        body, _, checksum = "".join(text.split()).rpartition(".")
        damaged = UsageError(
            "the invitation is incomplete or was altered; copy all of it again, in quotes if it "
            "has several lines"
        )
        found = _FORMAT.fullmatch(body)
        if not (found and checksum == _compute_checksum(body) and re.match(NAME_PATTERN, found[1])):
            raise damaged
        try:
            url, *cas = (base64.urlsafe_b64decode(f"{one}==") for one in found[4][1:].split("."))
            return cls(
                url=url.decode(),
                name=found[1],
                token=found[2],
                needs_roster=found[3] == "1",
                authorities=tuple(cas),
            )
        except ValueError:
            raise damaged from None


def _compute_checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


class JoinRequest(Message):
    """The public parts of the keys that a site has made. It may repeat the same request.

    Args:
        key: The digest of the key with which it will connect.
        public_key: Its key for the roster, if the invitation asks for one.
    """

    key: Key
    public_key: PublicKey | None = None


class JoinAnswer(Message):
    """Confirms that the gateway has stored the proposed keys.

    Args:
        is_registered: Whether `fedtrain run` or `apply` has put them into the FederatedSite.
    """

    is_registered: StrictBool


class ProposedRoster(Message):
    """A roster that the gateway only carries. The site's owner checks and accepts it.

    Args:
        text: Its JSON text.
    """

    text: Annotated[str, Field(max_length=MAX_ROSTER_LENGTH)]
