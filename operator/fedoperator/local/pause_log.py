"""Notices when `fedtrain run` was stopped, and remembers that for later runs.

A process cannot record that it is killed or that its machine falls asleep. So the run notes
regularly that it is alive, and a gap between two notes is a pause.
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pydantic

from fedoperator.api.base import truncate_time
from fedoperator.common.pauses import Pause
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file

LONGEST_GAP = timedelta(seconds=3)
"""A run reconciles every second, so it was stopped during a longer gap."""
_SAVE_INTERVAL = timedelta(seconds=10)
"""The most by which a pause after an exit is overestimated."""
_LONG_AGO = datetime.fromtimestamp(0, UTC)


class _Stored(pydantic.BaseModel):
    alive_at: pydantic.AwareDatetime
    pauses: tuple[Pause, ...] = ()


class PauseLog:
    """The pauses of a run that starts at `now`, and of the earlier runs in its folder.

    If the folder has no log, all earlier time counts as a pause.
    """

    def __init__(self, folder: RunDir, now: datetime, warn: Callable[[str], None]) -> None:
        self._file = folder.root / "pauses.json"
        stored = _Stored(alive_at=_LONG_AGO)
        if file_status.exists(self._file):
            try:
                stored = _Stored.model_validate_json(self._file.read_bytes())
            except OSError, pydantic.ValidationError:
                warn(f"warning: cannot read {self._file}, so the deadlines start over")
        self.started_at = truncate_time(now)
        self.pauses = stored.pauses
        self._alive_at = stored.alive_at
        self._saved_at = _LONG_AGO

    def note_alive(self, now: datetime) -> None:
        now = truncate_time(now)
        if now - self._alive_at > LONGEST_GAP:
            # Gaps in a row come from a slow machine, whose deadlines must still pass.
            is_slow = bool(self.pauses) and self.pauses[-1].end == self._alive_at
            start = self._alive_at + LONGEST_GAP if is_slow else self._alive_at
            self.pauses += (Pause(start=start, end=now),)
        elif now < self._alive_at:  # the clock was set back, and no pause may lie ahead
            begun = [pause for pause in self.pauses if pause.start < now]
            self.pauses = tuple(Pause(start=one.start, end=min(one.end, now)) for one in begun)
        self._alive_at = now
        if abs(now - self._saved_at) >= _SAVE_INTERVAL:
            replace_file(
                self._file,
                _Stored(alive_at=now, pauses=self.pauses).model_dump_json(),
                durable=True,
            )
            self._saved_at = now

    def forget_before(self, moment: datetime) -> None:
        self.pauses = tuple(pause for pause in self.pauses if pause.end > moment)
