"""Decides when an agent with --exit-when-done has nothing left to wait for.

`fedtrain run` exits after its training, so a batch job that starts later has nobody to ask. Every
local agent therefore keeps the outcomes of the gateway's last listing in a file. The history would
not do, because it lacks trainings that await consent, and keeps those that were abandoned.
"""

import enum
from collections.abc import Callable, Mapping
from pathlib import Path

from pydantic import TypeAdapter

from fedtrain.common.atomic import replace_file

FILE = "last-trainings.json"

PATIENCE = 60.0
"""Seconds for which a gateway that is silent, or lists nothing, may still bring a new training."""

LINGER = 2.0
"""Seconds for the agent's last poll to arrive, which confirms that the site's work has stopped."""


class Outcome(enum.StrEnum):
    """What has become of a training, for this site. A suspended one is still under way."""

    UNDER_WAY = "UnderWay"
    SUCCEEDED = "Succeeded"
    MODEL_MISSING = "ModelMissing"
    FAILED = "Failed"
    REMOVED = "Removed"


_OUTCOMES = TypeAdapter(dict[str, Outcome])
_WORDS = {
    Outcome.SUCCEEDED: "has succeeded",
    Outcome.MODEL_MISSING: "has succeeded, but its model is not stored (see agent.log)",
    Outcome.FAILED: "has failed",
    Outcome.REMOVED: "is no longer listed for this site",
}


class Ending:
    """The outcomes of the site's last trainings by name, kept in the agent's folder `root`."""

    def __init__(self, root: Path, log: Callable[[str], None]) -> None:
        self._file, self._log = root / FILE, log
        self._outcomes: dict[str, Outcome] = {}
        self._idle_since: float | None = None
        self._is_unsaved = False
        try:
            self._outcomes = _OUTCOMES.validate_json(self._file.read_bytes())
        except FileNotFoundError:
            pass  # the site has not heard of a training yet
        except OSError, ValueError:
            log(f"ignoring {self._file}, which is damaged")

    def record(self, listed: Mapping[str, Outcome]) -> None:
        """Keep the outcomes that the gateway lists. If it lists none, the last ones are over."""
        outcomes = dict(listed)
        if not listed:
            for name, last in self._outcomes.items():
                outcomes[name] = Outcome.REMOVED if last is Outcome.UNDER_WAY else last
        if outcomes == self._outcomes and not self._is_unsaved:
            return
        self._outcomes = outcomes
        try:
            replace_file(self._file, _OUTCOMES.dump_json(outcomes).decode())
        except OSError as error:
            if not self._is_unsaved:
                self._log(f"cannot write to {self._file}: {error.strerror}; retrying")
            self._is_unsaved = True
        else:
            self._is_unsaved = False

    def is_due(self, now: float, *, is_busy: bool, is_confirmed: bool) -> bool:
        """Whether the agent may exit. Call this at each poll, with monotonic seconds.

        Args:
            is_busy: Whether a task, a trial or the download of a final model is still running.
            is_confirmed: Whether the gateway lists the trainings, and has all reports on them.
        """
        if is_busy or not self._outcomes or Outcome.UNDER_WAY in self._outcomes.values():
            self._idle_since = None
            return False
        if self._idle_since is None:
            self._idle_since = now
        return now - self._idle_since >= (LINGER if is_confirmed else PATIENCE)

    @property
    def has_succeeded(self) -> bool:
        return all(outcome is Outcome.SUCCEEDED for outcome in self._outcomes.values())

    def describe(self) -> str:
        """The agent's last line, once the exit is due."""
        ends = [f"{name} {_WORDS[outcome]}" for name, outcome in sorted(self._outcomes.items())]
        return f"exiting, because this site knows of no training under way: {'; '.join(ends)}"
