"""`init --from` describes a training's length only if the earlier manifest states it."""

import json
import re
from pathlib import Path

from tests.support.init_command import _in_empty_folder, init

__all__ = ["_in_empty_folder", "init"]  # fixtures


def test_default_epochs_are_not_taken_for_one_in_each_round(init):
    files = ["north.jsonl", "south.jsonl"]
    for name in files:
        rows = ({"prompt": f"What is case {n} in {name}?", "completion": n} for n in range(40))
        Path(name).write_text("".join(json.dumps(row) + "\n" for row in rows))
    assert "(2 epochs)" in " ".join(init(*files, "--out=first").split())
    manifest = Path("first/federation.yaml")
    manifest.write_text(re.sub(r"(?m)^ +epochs: .*\n", "", manifest.read_text()))
    assert "10 epochs" not in " ".join(init(*files, "--from=first", "--out=second").split())
