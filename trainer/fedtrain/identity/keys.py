"""The key of a participant, as one line of text.

A participant's key has a part for signatures and a part for encryption. The participant signs its
updates with Ed25519. Other participants encrypt secrets for this participant with HPKE (RFC 9180),
whose key exchange combines ML-KEM-768 and X25519. So a secret stays secret if only one of
ML-KEM-768 and X25519 is broken, even by a quantum computer.

A throwaway key for a rehearsal derives its X25519 part from its public Ed25519 part. Anybody can
therefore recognize it in any roster and under any name, while ML-KEM still keeps its secrets.
"""

import base64
import binascii
import hashlib
from dataclasses import dataclass
from typing import Self

from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey, MLKEM768PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

SECRET = "fedtrain-secret-key"  # noqa: S105 - the first word of a key file, not a secret
PUBLIC = "fedtrain-key"
_SUITE = hpke.Suite(hpke.KEM.MLKEM768_X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
_SECRET_BYTES = 32 + 32 + 64
_PUBLIC_BYTES = 32 + 32 + 1184


class KeyInvalid(ValueError):
    """A text is not the needed kind of key, or a secret was encrypted for another key."""


@dataclass(frozen=True, slots=True)
class PublicKey:
    """The public key of the participant `name`. data: the Ed25519, X25519 and ML-KEM-768 keys."""

    name: str
    data: bytes

    @classmethod
    def from_line(cls, text: str) -> Self:
        """Read a public key from the text of a .pub file. Raises KeyInvalid."""
        return cls(*_parse_line(text, PUBLIC, _PUBLIC_BYTES))

    @classmethod
    def from_base64(cls, name: str, text: str) -> Self:
        """Read a participant's public key from a roster. Raises KeyInvalid."""
        return cls(name, _decode_key(name, text, _PUBLIC_BYTES))

    @property
    def line(self) -> str:
        return f"{PUBLIC} {self.name} {self.base64}"

    @property
    def base64(self) -> str:
        return base64.b64encode(self.data).decode()

    @property
    def is_rehearsal(self) -> bool:
        """Whether this is a throwaway key, which no real training should use."""
        marked = _derive_rehearsal_part(self.data[:32])
        return marked.public_key().public_bytes_raw() == self.data[32:64]

    def has_signed(self, signature: str, statement: bytes) -> bool:
        """Whether the owner of this key has signed the statement."""
        try:
            raw = base64.b64decode(signature, validate=True)
            Ed25519PublicKey.from_public_bytes(self.data[:32]).verify(raw, statement)
        except InvalidSignature, ValueError:
            return False
        return True

    def encrypt(self, secret: bytes, context: bytes) -> str:
        """Encrypt a secret for this key's owner, who must pass the same `context` to `decrypt`."""
        exchange = hpke.MLKEM768X25519PublicKey(
            MLKEM768PublicKey.from_public_bytes(self.data[64:]),
            X25519PublicKey.from_public_bytes(self.data[32:64]),
        )
        return base64.b64encode(_SUITE.encrypt(secret, exchange, context)).decode()


@dataclass(frozen=True, slots=True, repr=False)
class SecretKey:
    """The secret key of the participant `name`. data: the Ed25519, X25519 and ML-KEM-768 seeds."""

    name: str
    data: bytes

    @classmethod
    def generate(cls, name: str, *, rehearsal: bool = False) -> Self:
        """Make a new secret key for the participant `name`, or a throwaway one."""
        parts = Ed25519PrivateKey.generate(), X25519PrivateKey.generate()
        if rehearsal:
            parts = parts[0], _derive_rehearsal_part(parts[0].public_key().public_bytes_raw())
        exchange = MLKEM768PrivateKey.generate()
        return cls(name, b"".join(part.private_bytes_raw() for part in (*parts, exchange)))

    @classmethod
    def from_line(cls, text: str) -> Self:
        """Read a secret key from the text of a .key file. Raises KeyInvalid."""
        return cls(*_parse_line(text, SECRET, _SECRET_BYTES))

    @property
    def line(self) -> str:
        return f"{SECRET} {self.name} {base64.b64encode(self.data).decode()}"

    @property
    def public(self) -> PublicKey:
        parts = self._signing, self._exchange[1], self._exchange[0]
        data = b"".join(part.public_key().public_bytes_raw() for part in parts)
        return PublicKey(self.name, data)

    def sign(self, statement: bytes) -> str:
        return base64.b64encode(self._signing.sign(statement)).decode()

    def decrypt(self, box: str, context: bytes) -> bytes:
        """Decrypt a secret. Raises KeyInvalid if it is for a different key or `context`."""
        exchange = hpke.MLKEM768X25519PrivateKey(*self._exchange)
        try:
            return _SUITE.decrypt(base64.b64decode(box, validate=True), exchange, context)
        except (InvalidTag, ValueError) as error:
            raise KeyInvalid(f"the secret is not for the key of {self.name}") from error

    @property
    def _signing(self) -> Ed25519PrivateKey:
        return Ed25519PrivateKey.from_private_bytes(self.data[:32])

    @property
    def _exchange(self) -> tuple[MLKEM768PrivateKey, X25519PrivateKey]:
        return (
            MLKEM768PrivateKey.from_seed_bytes(self.data[64:]),
            X25519PrivateKey.from_private_bytes(self.data[32:64]),
        )


def _derive_rehearsal_part(signing: bytes) -> X25519PrivateKey:
    seed = hashlib.sha256(b"fedtrain rehearsal " + signing).digest()
    return X25519PrivateKey.from_private_bytes(seed)


def _parse_line(text: str, word: str, size: int) -> tuple[str, bytes]:
    """(name, data) of the key in a text that begins with `word`. Raises KeyInvalid."""
    parts = text.lstrip("\ufeff").split()
    if len(parts) != 3 or parts[0] != word:
        found = {SECRET: "a secret key", PUBLIC: "a public key"}.get(parts[0] if parts else "")
        wanted = {SECRET: "secret key", PUBLIC: "public key"}[word]
        raise KeyInvalid(f"this is {found or 'not a fedtrain key'}; expected a {wanted}")
    return parts[1], _decode_key(parts[1], parts[2], size)


def _decode_key(name: str, text: str, size: int) -> bytes:
    try:
        data = base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise KeyInvalid(f"the key of {name} is not base64; copy it again") from error
    if len(data) != size:
        raise KeyInvalid(f"the key of {name} has {len(data)} bytes, not {size}; copy it again")
    return data
