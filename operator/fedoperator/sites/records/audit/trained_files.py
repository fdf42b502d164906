"""Records the data files that a task has trained on, as the task has reported them.

Each task gets an entry, but only one whose files differ from those of the participant's last task
lists them, in `dataFiles`. The others have the number of that entry, in `listedIn`. The
images that records name are never listed, but each entry has their `imagesDigest`.
"""

import dataclasses
from collections.abc import Mapping
from pathlib import Path

from fedoperator.sites.records.audit import log
from fedoperator.sites.records.audit.log import Entry
from fedtrain.contract import TrainedFiles

EVENT = "data used"


def record(root: Path, task: Mapping[str, object], files: TrainedFiles) -> None:
    """Append the entry for a task, unless the log has it already. Raises OSError.

    task: The entry's `training`, `uid`, `participant`, `role`, `round` and `attempt`.
    """
    entry = {**task, "digest": files.digest, "fileCount": files.count, "fileBytes": files.size}
    if files.images is not None:
        entry["imagesDigest"] = files.images
    last = _find_last(root, task["uid"], task["participant"])
    digests = files.digest, files.images
    if last is None or (last.get("digest"), last.get("imagesDigest")) != digests:
        log.append(root, EVENT, entry | {"dataFiles": list(map(dataclasses.asdict, files.listed))})
    elif not entry.items() <= last.items():
        log.append(root, EVENT, entry | {"listedIn": last.get("listedIn", last["number"])})


def record_unknown(root: Path, task: Mapping[str, object], error: str) -> None:
    """Append the entry for a task whose report cannot be read. Raises OSError."""
    log.append(root, EVENT, {**task, "error": error})


def list_files(entry: Entry) -> list[Entry]:
    """The `name`, `size` and `digest` of the files that an entry lists, which are untrusted."""
    listed = entry.get("dataFiles")
    return [one for one in listed if isinstance(one, dict)] if isinstance(listed, list) else []


def _find_last(root: Path, uid: object, participant: object) -> Entry | None:
    wanted = {"event": EVENT, "uid": uid, "participant": participant}
    entries = (entry for _, entry in log.read_backwards(root))
    return next((entry for entry in entries if wanted.items() <= entry.items()), None)
