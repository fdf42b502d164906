"""Errors of a site's requests to the gateway. An error's `reason` is a CamelCase word, and the
error's text is one sentence for the person who must act."""

from datetime import datetime

from fedoperator.common import escape


class GatewayError(Exception):
    """The gateway did not do what the agent asked.

    The error's text may quote the gateway or a proxy, so `escape` makes the text safe for a
    terminal.
    """

    reason: str

    def __init_subclass__(cls) -> None:
        cls.reason = cls.__name__

    def __init__(self, message: str) -> None:
        super().__init__(escape.line(message[:1000]))


class GatewayUnavailable(GatewayError):
    """The gateway carries out no request of the site at present: it is silent, or its certificate
    or the site's key is refused. The client delays the next request by 1 to 60 s, so the caller can
    repeat its request at once."""


class GatewayAway(GatewayUnavailable):
    """The gateway does not answer, or the connection broke."""

    def __init__(self, address: str, what: str, last_response_at: datetime | None) -> None:
        """what: the rest of the error's text after the gateway's address, such as "does not
        answer". heard: time of the gateway's last answer, or None."""
        last = (
            f"; it was last heard on {last_response_at:%Y-%m-%d at %H:%M}"
            if last_response_at
            else ""
        )
        super().__init__(f"{address} {what}{last}")


class GatewayUntrusted(GatewayUnavailable):
    """The gateway's certificate is not valid, so the agent has sent nothing."""


class CertificateExpired(GatewayUnavailable):
    """The gateway's certificate has expired, so the agent has sent nothing."""


class KeyRefused(GatewayUnavailable):
    """The gateway does not know the site's key."""


class SecondAgent(GatewayError):
    """Another agent with the site's key is connected to the gateway."""


class GatewayRejected(GatewayError):
    """The gateway, or a proxy before it, refuses one request, but may accept others.

    status: the answer's HTTP status. passes: whether the same request may succeed later.
    """

    def __init__(self, status: int, reason: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason
        self.retryable = status in (408, 429) or status >= 500


class RequestCancelled(Exception):
    """`Client.stop` or `GatewayClient.cancel` has ended the request."""
