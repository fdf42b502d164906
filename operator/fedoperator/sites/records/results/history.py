"""What a site remembers about each training, in `trainings/<uid>.json` of the agent's folder."""

import contextlib
from collections.abc import Container
from pathlib import Path

from pydantic import Field

from fedoperator.api.base import StatusModel
from fedoperator.api.guarantee import Exposure
from fedoperator.rounds.model.recipe_settings import RecipeSettings
from fedoperator.verdicts.constant_answer import ConstantAnswer
from fedtrain.common.atomic import replace_file
from fedtrain.contract import RecordCounts

FOLDER = "trainings"


class FineTuning(StatusModel):
    """A participant's last fine-tuning.

    Attributes:
        digest: That of the global model from which it started.
        folder: The fine-tuned model, relative to the participant's scratch.
        claim: The claim with that scratch, or None if it is in the agent's folder.
    """

    digest: str
    metrics: dict[str, float]
    folder: str
    claim: str | None = None


class Measurements(StatusModel):
    """The metrics that one participant has measured.

    Attributes:
        evaluated: The metrics of the global models, by the digest of their tensors.
        records: The numbers of test records, for `initial`, `alone` and those digests.
        test_data: For those and `adapted`, what identifies the data on which they were scored.
            A stored history may lack it.
        sampled_from: By digest, the number of training records, of which the check of memorization
            took a sample.
        constants: By digest, how a classifier compares with the most common label.
        unread: Where an evaluation has left metrics that the agent could not read.
    """

    initial: dict[str, float] = Field(default_factory=dict)
    alone: dict[str, float] = Field(default_factory=dict)
    evaluated: dict[str, dict[str, float]] = Field(default_factory=dict)
    records: dict[str, int] = Field(default_factory=dict)
    test_data: dict[str, str] = Field(default_factory=dict)
    sampled_from: dict[str, int] = Field(default_factory=dict)
    constants: dict[str, ConstantAnswer] = Field(default_factory=dict)
    adapted: FineTuning | None = None
    unread: str | None = None


class Entry(StatusModel):
    """One training, as the site has seen it.

    Attributes:
        phase, round, reason: The end or suspension that the agent has announced; "" while it runs.
        participants: Those of the site's participants that have finished a task.
        privacy: The budget that the site's last task named.
        exposure: The worst that the coordinator's notices have said.
        records: What became of the records in the last task, by participant and role.
        notes: The line of metrics that the last few tasks with a budget have left, by offer id.
        base, recipe: As in `StoredResult`.
        stored: The digest of the final model, once it is in `results/` and in the audit log.
    """

    name: str
    phase: str = ""
    round: int = 0
    reason: str = ""
    participants: dict[str, Measurements] = Field(default_factory=dict)
    privacy: str | None = None
    exposure: Exposure | None = None
    records: dict[str, dict[str, RecordCounts]] = Field(default_factory=dict)
    notes: dict[str, str] = Field(default_factory=dict)
    base: str | None = None
    recipe: RecipeSettings | None = None
    stored: str | None = None


class History:
    """The `entries` by uid. Changes take effect at once, and `flush` writes them to disk."""

    def __init__(self, root: Path) -> None:
        self._folder = root / FOLDER
        self._changed: set[str] = set()
        self.entries: dict[str, Entry] = {}
        self.unreadable: list[Path] = []
        for path in sorted(self._folder.glob("*.json")):
            try:
                self.entries[path.stem] = Entry.model_validate_json(path.read_bytes())
            except OSError, ValueError:
                self.unreadable.append(path)

    def put(self, uid: str, entry: Entry) -> None:
        if self.entries.get(uid) != entry:
            self.entries[uid] = entry
            self._changed.add(uid)

    def flush(self) -> None:
        """Write the entries that have changed. Raises OSError, and can then be called again."""
        for uid in sorted(self._changed):
            self._folder.mkdir(exist_ok=True)
            text = self.entries[uid].model_dump_json(by_alias=True)
            replace_file(self._folder / f"{uid}.json", text, durable=True)
            self._changed.remove(uid)

    def prune(self, listed: Container[str]) -> None:
        """Forget the trainings that are not `listed`, unless the site took part in them."""
        for uid, entry in list(self.entries.items()):
            if uid not in listed and not entry.participants:
                del self.entries[uid]
                self._changed.discard(uid)
                with contextlib.suppress(OSError):  # the agent's next start tries again
                    (self._folder / f"{uid}.json").unlink()
