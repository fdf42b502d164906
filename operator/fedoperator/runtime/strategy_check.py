"""Loads a training's Custom strategy in a process of its own, before anybody trains."""

import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from fedoperator.api.training import TrainingSpec
from fedoperator.resources import containers
from fedtrain.common import file_status
from fedtrain.contract import MESSAGE_ENV, Message

TIME_LIMIT = 300
"""Seconds for importing the user's module, which may load large libraries."""


def find_problems(
    spec: TrainingSpec, scripts: Path, environment: Mapping[str, str]
) -> Iterator[str]:
    """Why the aggregator could not load the class in the working directory `scripts`."""
    if not spec.strategy.is_custom or spec.only_evaluates:
        return
    subject = f"strategy.class: loading {spec.strategy.class_}"
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "message")
        try:
            ended = subprocess.run(
                [sys.executable, "-P", "-m", *containers.strategy_check(spec)],
                cwd=scripts,
                env={**environment, MESSAGE_ENV: str(file)},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=TIME_LIMIT,
                check=False,
            )
        except subprocess.TimeoutExpired:
            yield f"{subject} took more than {TIME_LIMIT} s; do less when its module is imported"
            return
        message = Message.decode(file.read_text()) if file_status.exists(file) else None
    if message is not None:
        yield message.message
    elif ended.returncode:
        last = ended.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        yield f"{subject} ended with exit code {ended.returncode}: {last}".removesuffix(": ")
