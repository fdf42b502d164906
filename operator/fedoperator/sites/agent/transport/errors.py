"""Errors of requests to the gateway, each with a CamelCase `reason`."""

from datetime import datetime

from fedoperator.common import escape

PROXY_REFUSES = "ProxyRefuses"
"""Reason of a request that a proxy or firewall has rejected in place of the gateway."""

_MAX_MESSAGE = 1000


class GatewayError(Exception):
    """A request failed. The message may quote the gateway or a proxy, so it is escaped."""

    reason: str

    def __init_subclass__(cls) -> None:
        cls.reason = cls.__name__

    def __init__(self, message: str) -> None:
        super().__init__(escape.line(message[:_MAX_MESSAGE]))


class GatewayUnavailable(GatewayError):
    """No request can succeed right now: the gateway is silent, or a certificate or key is rejected.
    The client delays the next request, so the caller may retry at once."""


class GatewayAway(GatewayUnavailable):
    """The gateway does not respond, or the connection broke. A proxy may say so with a `status`."""

    def __init__(
        self, address: str, what: str, last_seen: datetime | None, status: int | None = None
    ) -> None:
        self.status = status
        suffix = f"; last seen on {last_seen:%Y-%m-%d at %H:%M}" if last_seen else ""
        super().__init__(f"{address} {what}{suffix}")


class GatewayUntrusted(GatewayUnavailable):
    """The gateway's certificate is not valid, so the agent has sent nothing."""

    def __init__(self, cause: str, remedy: str) -> None:
        super().__init__(f"{cause}; {remedy}")
        self.cause = escape.line(cause[:_MAX_MESSAGE])


class CertificateExpired(GatewayUnavailable):
    """The gateway's certificate has expired, so the agent has sent nothing."""


class ClientCertificateRefused(GatewayUnavailable):
    """A proxy before the gateway demands a client certificate, or has rejected the site's."""


class KeyRefused(GatewayUnavailable):
    """The gateway does not know the site's key."""


class SecondAgent(GatewayError):
    """Another agent with the site's key is connected to the gateway."""


class GatewayRejected(GatewayError):
    """The gateway or a proxy rejected one request with an HTTP `status`; others may succeed."""

    def __init__(self, status: int, reason: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason
        # Only the gateway can turn an output down. A proxy's refusal may end at any time, and a new
        # attempt at the task would only meet it again.
        is_line_fault = reason in (PROXY_REFUSES, "DamagedPiece")
        self.retryable = is_line_fault or status in (408, 429) or status >= 500


class RequestCancelled(Exception):
    """`GatewayClient.stop` or `cancel` has ended the request."""
