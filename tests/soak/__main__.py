"""Runs the random searches one after another, each with an equal share of the remaining time.

The exit code is 0 if no search found a fault.
"""

import argparse
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Sequence

from tests.soak.searches import SEARCHES, Search, choose_searches

GRACE = 180.0
"""Seconds by which a search may overrun its share. It needs up to two minutes to call a case stuck.
"""


def main(arguments: Sequence[str] | None = None) -> int:
    names = [search.name for search in SEARCHES]
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, required=True)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9))
    parser.add_argument("--searches", nargs="+", choices=names, default=names)
    given = parser.parse_args(arguments)
    if not 0 < given.minutes < float("inf"):
        parser.error(f"--minutes: {given.minutes:g} is not a positive number")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    wanted = [search for search in SEARCHES if search.name in given.searches]
    return soak(wanted, given.minutes * 60, given.seed)


def soak(wanted: Sequence[Search], seconds: float, seed: int, grace: float = GRACE) -> int:
    """Run the searches that fit into `seconds`, print a summary, and return the exit code."""
    end = time.monotonic() + seconds
    chosen = choose_searches(wanted, seconds, seed)
    summary = {search.name: "not run, for lack of time" for search in wanted}
    failed = False
    for place, search in enumerate(chosen):
        began = time.monotonic()
        if began >= end:
            break
        share = (end - began) / (len(chosen) - place)
        arguments = search.build_arguments(share, seed)
        command = " ".join(["python", *arguments])
        print(f"== {search.name}: {command}", flush=True)
        problem = run_search(arguments, share + grace)
        took = f"{time.monotonic() - began:.0f} s"
        summary[search.name] = (
            f"FAILED after {took} ({problem}); again: {command}" if problem else f"passed in {took}"
        )
        failed |= problem is not None
    print(f"== soak with seed {seed}")
    for name, outcome in summary.items():
        print(f"{name:<11}{outcome}")
    return int(failed)


def run_search(arguments: Sequence[str], limit: float) -> str | None:
    """Run Python for at most `limit` seconds; return what went wrong, or None."""
    # In a session of its own, the search gets one interrupt from here and none from the terminal,
    # so nothing cuts its cleanup short.
    with subprocess.Popen([sys.executable, *arguments], start_new_session=True) as process:
        try:
            code = process.wait(limit)
        except subprocess.TimeoutExpired:
            return "it did not stop in time"
        finally:
            stop_process(process)
    return f"exit code {code}" if code else None


def stop_process(process: subprocess.Popen[bytes]) -> None:
    """Let a search that is still running stop its servers, and kill it if it doesn't."""
    process.terminate()
    try:
        process.wait(20)
    except subprocess.TimeoutExpired:
        process.kill()


if __name__ == "__main__":
    sys.exit(main())
