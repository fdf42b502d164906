"""Errors of the API server and of hubs. Their `reason` appears in conditions, events, metrics."""

from typing import ClassVar


class ClusterError(Exception):
    """A request to the API server or a hub failed. The message is meant for the user."""

    reason: ClassVar[str] = "ClusterError"

    def __init_subclass__(cls, reason: str = "") -> None:
        cls.reason = reason or cls.__name__


class NameTaken(ClusterError):
    """An object of that name has another owner, is being deleted, or has had its labels changed."""


class AlreadyExists(ClusterError):
    """An object of that name exists; the caller still has to check who owns it."""


class Conflict(ClusterError):
    """The object has changed since it was read, so the caller has to read it again."""


class RequestRejected(ClusterError, reason="Refused"):
    """A quota, admission control, validation or RBAC rejected the request."""


class Gone(ClusterError):
    """The object does not exist, or the API server does not serve its kind."""


class Unavailable(ClusterError):
    """The API server timed out, is overloaded or is not ready yet; a retry may succeed."""


class HubUnreachable(ClusterError):
    """The hub of a training with resident pods is running but does not respond."""


class NotLeading(ClusterError):
    """This replica does not hold the lease, so it must not write."""
