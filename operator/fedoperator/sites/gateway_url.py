"""Validates a gateway's URL, for the agent and for invitations."""

import re

import urllib3
from urllib3.util import Url, parse_url

from fedoperator.common.errors import UsageError
from fedoperator.common.no_proxy import is_loopback


def parse_address(url: str) -> Url:
    """Parse the gateway's URL. Raises UsageError if it is invalid, or http to another machine."""
    try:
        address = parse_url(url)
    except urllib3.exceptions.LocationParseError:
        address = Url()
    if address.scheme not in ("http", "https") or not address.host or address.auth or address.query:
        shown = re.sub(r"^(https?://)?.*@", r"\1***@", url, flags=re.DOTALL)
        raise UsageError(
            f"{shown!r} is not a valid gateway URL; use one like https://fed.example.org"
        )
    if address.scheme == "http" and not is_loopback(address.host):
        raise UsageError(f"{url} would send the key without encryption; use https")
    return address
