"""Lets only one process at a time change the cluster, the programs or the images."""

import collections.abc
import contextlib
import fcntl

from devcluster import report, settings


@contextlib.contextmanager
def alone(with_what: str, *, seconds: float) -> collections.abc.Iterator[None]:
    """Lock the cluster, the programs or the images while the context lasts.

    Raises DevclusterError if another process still holds the lock after `seconds`.
    """
    # The lock file is in the cache, because `down` deletes the state folder.
    path = settings.settings().cache / f"{with_what}.lock"
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w") as file:

        def taken() -> bool:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
            return True

        report.wait_for(f"another process with the {with_what}", taken, seconds=seconds)
        yield
