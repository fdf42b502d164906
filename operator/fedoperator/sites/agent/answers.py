"""Reads the gateway's answers, and distinguishes the gateway's refusals from the error pages of
proxies."""

import json
import re
from datetime import datetime
from typing import Any

import urllib3

from fedoperator.sites.agent.errors import (
    GatewayAway,
    GatewayError,
    GatewayRefuses,
    KeyRefused,
    SecondAgent,
)

Response = urllib3.BaseHTTPResponse

LIMIT = 32 * 1024 * 1024
"""Longest JSON document that the agent reads, in bytes."""

_NOT_THE_GATEWAY = frozenset({404, 408, 429})
"""HTTP statuses, besides 3xx and 5xx, with which a proxy says that it cannot reach the gateway."""


def read_json(response: Response) -> Any:
    """The JSON document in the gateway's answer, or None if the answer is empty. Raises
    ValueError."""
    text = response.read(LIMIT + 1)
    if len(text) > LIMIT:
        raise ValueError(f"it has more than {LIMIT} bytes")
    try:
        return json.loads(text) if text else None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def refusal(response: Response, address: str, heard: datetime | None) -> GatewayError:
    """The error that describes an answer with an HTTP status of 300 or more.

    address: the gateway's address. heard: time of the gateway's last answer, or None.
    """
    status = response.status
    said = f"answers {status} {response.reason or ''}".rstrip()
    try:
        document = read_json(response)
        reason, sentence = str(document["reason"]), str(document["message"])
        if not re.fullmatch("[A-Z][A-Za-z0-9]{0,79}", reason):
            # The agent reports the reason to the coordinator, so it must not be a proxy's text.
            raise ValueError(reason)
    except (ValueError, TypeError, KeyError):
        if not 400 <= status < 500 or status in _NOT_THE_GATEWAY:
            return GatewayAway(address, said, heard)
        reason, sentence = "ProxyRefuses", f"a proxy before {address} {said}"
    if status == 401:
        return KeyRefused(f"{address} refuses the site's key: {sentence}")
    if reason == SecondAgent.reason:
        return SecondAgent(f"{address} refuses this agent: {sentence}")
    if status == 503:
        return GatewayAway(address, f"is not ready: {sentence}", heard)
    return GatewayRefuses(status, reason, sentence)
