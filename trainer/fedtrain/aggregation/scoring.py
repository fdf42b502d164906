"""Adds up the participants' counts, and reports the scores over all their records.

This needs a task of its own, because the operator cannot read the exchange volume, and a
participant's termination message has no room for the counts of many labels.
"""

import contextlib
import errno
from pathlib import Path
from typing import Any

from fedtrain.aggregation.storage import safe_remove
from fedtrain.contract import (
    COUNTS_FILE,
    COUNTS_SIZE_LIMIT,
    LabelCounts,
    LabelTable,
    Message,
    Role,
    ScoreTask,
    decode_counts,
    find_counts_file,
    output_folder,
)
from fedtrain.errors import DataError
from fedtrain.files.tensorfile import read_text

_OWN_FAULTS = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EACCES)
"""Errors that a participant can cause in its folder. Any other is a failure of the volume."""


def compute_totals(task: ScoreTask, root: Path) -> Message:
    """Report the scores as `metrics`, and those from before a fine-tuning as `before`.
    An evaluation also gets those of each label.

    Raises DataError (CountsInvalid) rather than leave out a participant, and OSError.
    """
    role, sums = Role(task.of), dict[str, Any]()
    parts = ("metrics", "before") if role is Role.PERSONALIZE else ("metrics",)
    file = None
    for name, attempt in task.candidates:
        folder = output_folder(role, name, task.round, attempt)
        file = file or find_counts_file(root / folder) or COUNTS_FILE  # all need the same kind
        try:
            counts = decode_counts(_read(root, folder, file), file)
            for part in parts:
                if part not in counts:
                    raise ValueError(f"{file} has no {part}")
                sums[part] = sums[part] + counts[part] if part in sums else counts[part]
        except ValueError as error:
            others = f" to those of {task.candidates[0][0]}" if sums else ""
            message = f"the counts of {name} cannot be added{others}: {error}"
            raise DataError("CountsInvalid", message) from error
    result = {part: counts.compute_scores() for part, counts in sums.items()}
    if role is Role.EVALUATE and isinstance(sums.get("metrics"), LabelCounts):
        result["labels"] = LabelTable.from_counts(sums["metrics"]).pack()
    return Message(result=result)


def _read(root: Path, folder: str, file: str) -> str:
    """Read the counts in a participant's folder without following its links."""
    try:
        with contextlib.ExitStack() as stack:
            opened = stack.enter_context(safe_remove.open_folder(root / "updates"))
            for name in Path(folder).parts[1:]:
                opened = stack.enter_context(safe_remove.open_folder(name, opened))
            return read_text(file, COUNTS_SIZE_LIMIT, opened)
    except OSError as error:
        if error.errno not in _OWN_FAULTS:
            raise
        raise ValueError(f"{folder} cannot be read: {error.strerror}") from error
