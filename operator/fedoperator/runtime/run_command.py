"""Records the command line of `fedtrain run`, so that other commands can say how to continue."""

import json
import shlex
from collections.abc import Sequence
from pathlib import Path

from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file

_FILE = "command.json"


def record(folder: RunDir, arguments: Sequence[str]) -> None:
    """`arguments` follow `fedtrain run`, and are empty if a program has started the run."""
    started = {"out": str(folder.root.resolve()), "cwd": str(Path.cwd()), "arguments": arguments}
    replace_file(folder.root / _FILE, json.dumps(started), durable=True)


def describe(folder: RunDir, given: str) -> str:
    """The command that continues the run, in backticks. `given` is the folder as it was typed."""
    file = folder.root / _FILE
    started = json.loads(file.read_text()) if file_status.is_file(file) else {}
    # The command of a folder that was moved or copied would continue another run.
    if not started.get("arguments") or started["out"] != str(folder.root.resolve()):
        return f"`fedtrain run FILE --out {shlex.quote(given)}` with the same flags as before"
    command = shlex.join(["fedtrain", "run", *started["arguments"]])
    if started["cwd"] == str(Path.cwd()):
        return f"`{command}`"
    return f"`(cd {shlex.quote(started['cwd'])} && {command})`"
