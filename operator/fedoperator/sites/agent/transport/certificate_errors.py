"""Explains why the certificate of the gateway or a proxy was rejected, and who can fix that."""

import ssl
from collections.abc import Sequence
from datetime import UTC, datetime

from fedoperator.sites.agent.transport.certificate_chain import Certificate, fetch_chain
from fedoperator.sites.agent.transport.connection import GatewayPool
from fedoperator.sites.agent.transport.errors import (
    CertificateExpired,
    GatewayUnavailable,
    GatewayUntrusted,
)
from fedoperator.sites.agent.transport.trust import Trust

# OpenSSL's X509_V_ERR_* codes.
_NOT_YET_VALID = 9
_EXPIRED = 10
_WRONG_NAME = 62, 64
_UNKNOWN_ISSUER = 2, 7, 18, 19, 20, 21  # 7 is a trusted CA with the same name but another key

_TIME = "%Y-%m-%d at %H:%M UTC"


def explain(
    error: ssl.SSLCertVerificationError, pool: GatewayPool, *, is_of_proxy: bool
) -> GatewayUnavailable:
    """Turn a verification error into a message that says what to do."""
    chain, now = fetch_chain(pool, is_of_proxy=is_of_proxy), datetime.now(UTC)
    subject = f"the certificate of {pool.proxy if is_of_proxy else pool.address.netloc}"
    if error.verify_code == _EXPIRED:
        what = _describe_expiry(chain, pool.trust, now)
        return CertificateExpired(f"{subject} {what}, unless this machine's clock is ahead")
    if error.verify_code == _NOT_YET_VALID:
        what, remedy = _describe_start(chain, now), "check whether this machine's clock is behind"
    elif error.verify_code in _WRONG_NAME:
        what, remedy = _explain_names(chain)
    elif error.verify_code in _UNKNOWN_ISSUER:
        issuer = chain[0].issuer if chain else "an unknown CA"
        remedy = _advise_on_issuer(chain, pool.trust)
        what = f"was issued by {issuer}, which is not trusted ({error.verify_message})"
    else:
        what, remedy = f"is not valid ({error.verify_message})", "its owner must replace it"
    return GatewayUntrusted(f"{subject} {what}", remedy)


def _describe_expiry(chain: Sequence[Certificate], trust: Trust, now: datetime) -> str:
    """Which certificate of the chain has expired, and who must replace it."""
    expired = next((one for one in chain if one.not_after <= now), None)
    if expired is None:
        return "or one of its CAs has expired; its owner must renew it"
    when = f"expired on {expired.not_after:{_TIME}}"
    if expired is chain[0]:
        return f"{when}; its owner must renew it"
    if expired is chain[-1]:  # the site's own copy of the CA that it trusts
        remedy = f"put the CA's current certificate into {trust.find_file() or trust.setting}"
    else:
        remedy = "its owner must install a current chain"
    return f"depends on the CA {expired.subject}, which {when}; {remedy}"


def _describe_start(chain: Sequence[Certificate], now: datetime) -> str:
    early = next((one for one in chain if one.not_before > now), None)
    if early is None:
        return "is not valid yet"
    what = f"becomes valid on {early.not_before:{_TIME}}"
    return what if early is chain[0] else f"depends on the CA {early.subject}, which {what}"


def _explain_names(chain: Sequence[Certificate]) -> tuple[str, str]:
    """What is wrong with the certificate's names, and the remedy."""
    if chain and not chain[0].names:
        return "has no subjectAltName", "its owner must replace it with one that lists this address"
    names = ", ".join(chain[0].names) if chain else "another address"
    return f"is for {names}", "use the address in the certificate"


def _advise_on_issuer(chain: Sequence[Certificate], trust: Trust) -> str:
    file = trust.find_file()
    remedy = f"add that CA to {file}" if file else f"name the CA's file with {trust.setting}"
    if len(chain) == 1 and chain[0].issuer != chain[0].subject:
        return f"{remedy}, or, if it is an intermediate CA, have the server send the full chain"
    return remedy
