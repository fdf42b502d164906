"""Run a command, and say every 10 seconds that it is still at work. The Makefile uses this.

python waiting.py "installing packages" pip install torch
"""

import subprocess
import sys
from collections.abc import Sequence

INTERVAL = 10


def run(what: str, command: Sequence[str], interval: float = INTERVAL) -> int:
    """Return the command's exit code, as a shell would."""
    erase = "\r\033[K" if sys.stderr.isatty() else ""  # pip may have drawn a bar on this line
    with subprocess.Popen(command) as process:
        while True:
            try:
                code = process.wait(interval)
            except subprocess.TimeoutExpired:
                print(f"{erase}still {what}", file=sys.stderr, flush=True)  # stdout may be data
            except KeyboardInterrupt:
                continue  # the terminal has interrupted the command too, which is cleaning up
            else:
                return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(run(sys.argv[1], sys.argv[2:]))
