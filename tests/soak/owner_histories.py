"""Plays new histories of a site's owner, one after another, until the time is over."""

import argparse
import itertools
import os
import subprocess
import sys
import time
from pathlib import Path

TEST = Path(__file__).parents[1] / "sites" / "test_owner_histories.py"


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.soak.owner_histories", description=__doc__
    )
    parser.add_argument("--seconds", type=float, required=True)
    parser.add_argument("--seed", type=int, required=True)
    given = parser.parse_args()
    end = time.monotonic() + given.seconds
    options = ["-q", "--fork", "-m", "release", str(TEST)]
    failed = False
    for seed in itertools.count(given.seed):
        environment = os.environ | {"OWNER_HISTORY": str(seed)}
        if subprocess.call([sys.executable, "-m", "pytest", *options], env=environment):
            print(f"again: OWNER_HISTORY={seed} pytest {' '.join(options)}", flush=True)
            failed = True
        if time.monotonic() > end:
            break
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
