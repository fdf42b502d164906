"""Writes the folder of a site whose audit log is long, with the fields that a real agent writes."""

import json
from collections.abc import Iterator
from pathlib import Path

from fedoperator.sites.records.audit import log

_ROUNDS = 1000  # of each training


def write_site(root: Path, *, entries: int) -> None:
    """A key holder's log of sealed trainings, with two tasks and two results in each round."""
    for name in (log.FOLDER, "consents", "sent"):
        (root / name).mkdir(parents=True)
    last = log.START
    with (root / log.FOLDER / log.LOG_FILE).open("wb") as file:
        for number, fields in zip(range(1, entries + 1), _make_entries(entries), strict=False):
            entry = {"number": number, "time": "2026-03-01T00:00:00.000Z", **fields}
            line = json.dumps({**entry, "previous": last.digest}, separators=(",", ":")).encode()
            file.write(line + b"\n")
            last = log.Mark(number, log.hash_line(line))
    (root / log.FOLDER / log.HEAD_FILE).write_text(f"{last}\n")


def _make_entries(rounds: int) -> Iterator[log.Entry]:
    script = log.hash_line(b"train.py")
    code = {"digest": script, "scripts": {"train.py": script}, "command": ["python", "train.py"]}
    update = {"steps": 9, "metrics": {"loss": 0.5}, "protection": "sealed", "holders": ["a", "b"]}
    for index in range(rounds):
        training, number = divmod(index, _ROUNDS)
        uid = f"{training:08x}-0000-4000-8000-000000000000"
        for role, more in (("Train", update), ("Open", {"steps": 0, "metrics": {}})):
            about = {"training": f"large-{training}", "uid": uid, "participant": "north"}
            task = {**about, "role": role, "round": number + 1, "attempt": 1}
            model, digest, receipt = (log.hash_line(f"{n}{role}{index}".encode()) for n in range(3))
            yield {"event": "task", **task, **code, "model": model}
            sent = {"bytes": 6532, "digest": digest, "files": {"update.safetensors": 2640}}
            yield {"event": "result", **task, **sent, "receipt": receipt, "samples": 572, **more}
