"""Errors of the API server, and of hubs, which hand tasks to resident pods. The attribute `reason`
of an error's class appears in conditions, events and metrics."""

from typing import ClassVar


class ClusterError(Exception):
    """The API server or a hub did not do what the operator asked. The error's text is a sentence
    for the user who has to solve the problem."""

    reason: ClassVar[str] = "ClusterError"

    def __init_subclass__(cls) -> None:
        cls.reason = cls.__name__


class NameTaken(ClusterError):
    """The operator cannot create an object, because the name is taken. The existing object has
    another owner, is being deleted, or has changed labels."""


class AlreadyExists(ClusterError):
    """The API server did not create an object, because the name is taken. The operator still has to
    read who owns the existing object."""


class Conflict(ClusterError):
    """The API server refused a write, because the object has changed since the operator read it.
    The operator has to read the object again."""


class Refused(ClusterError):
    """The API server refused a request because of a quota, admission, validation or RBAC. The
    error's text is the API server's message."""


class Gone(ClusterError):
    """The requested object does not exist (any more), or the API server does not know the object's
    kind."""


class Unavailable(ClusterError):
    """The API server did not answer in time, or is overloaded or not ready yet; a retry may
    succeed."""


class HubUnreachable(ClusterError):
    """The hub of a training with resident pods runs but does not answer."""


class NotLeading(ClusterError):
    """This replica of the operator does not hold the lease, so it may not write to the API
    server."""
