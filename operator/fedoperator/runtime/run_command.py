"""Records the command line of `fedtrain run`, so that other commands can say how to continue."""

import json
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from fedoperator.common.errors import UsageError
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file

_FILE = "command.json"


def record(folder: RunDir, arguments: Sequence[str], overridden: Sequence[str] = ()) -> None:
    """`arguments` follow `fedtrain run`, and are empty if a program has started the run."""
    started = {"out": str(folder.root.resolve()), "cwd": str(Path.cwd()), "arguments": arguments}
    started["overridden"] = overridden
    replace_file(folder.root / _FILE, json.dumps(started), durable=True)


def check_overrides(folder: RunDir, overridden: Sequence[str]) -> None:
    """Raise UsageError if the file would undo a --set of the run's last command."""
    if lost := [path for path in list_overridden(folder) if path not in overridden]:
        flags = " ".join(f"--set {path}=VALUE" for path in lost)
        remedy = "repeat that to resume it, or use another --out"
        raise UsageError(f"--out: its run was started with {flags}; {remedy}")


def list_overridden(folder: RunDir) -> list[str]:
    """The paths that the run's last command has given to --set."""
    return list(_read(folder).get("overridden", ()))


def _read(folder: RunDir) -> Any:
    file = folder.root / _FILE
    return json.loads(file.read_text()) if file_status.is_file(file) else {}


def describe(folder: RunDir, given: str) -> str:
    """The command that continues the run, in backticks. `given` is the folder as it was typed."""
    started = _read(folder)
    # The command of a folder that was moved or copied would continue another run.
    if not started.get("arguments") or started["out"] != str(folder.root.resolve()):
        return describe_without_flags(given)
    command = shlex.join(["fedtrain", "run", *started["arguments"]])
    if started["cwd"] == str(Path.cwd()):
        return f"`{command}`"
    return f"`(cd {shlex.quote(started['cwd'])} && {command})`"


def describe_without_flags(given: str) -> str:
    return f"`fedtrain run FILE --out {shlex.quote(given)}` with the same flags as before"
