"""`python -m tests.support.aggregation.fuzz`: aggregates batches of mutated updates until the
time is over or a batch reveals a bug.

Each batch has its own folder, which the fuzzer removes after success. After a failure, a crash or a
hang, the batch's folder stays, and `--seed S --first N --batches 1` runs the same batch again.
"""

import argparse
import faulthandler
import os
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter
from pathlib import Path

from tests.support.aggregation.fuzz.batch import MUTANTS, Batch
from tests.support.aggregation.fuzz.patches import PatchBatch

PATCH_EVERY = 4
"""One in so many batches also applies mutated patches."""

HANG = 60.0
"""Time limit for one batch in seconds; the process then prints its stacks and exits."""


def main() -> int:
    parser = argparse.ArgumentParser(description="A fuzzer of the aggregator's intake.")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--first", type=int, default=0, help="number of the first batch")
    parser.add_argument("--batches", type=int, default=10**9, help="largest number of batches")
    parser.add_argument("--keep", type=Path, help="folder for a failing batch")
    wanted = parser.parse_args()
    keep = wanted.keep or Path(tempfile.mkdtemp(prefix="fedtrain-fuzz-"))
    return fuzz(
        wanted.seconds, wanted.seed, range(wanted.first, wanted.first + wanted.batches), keep
    )


def fuzz(seconds: float, seed: int, numbers: range, keep: Path) -> int:
    """Run batches; return 0 if no batch failed. Print the progress about every five seconds."""
    print(f"seed {seed}; a failing batch stays in {keep}", flush=True)
    began = said = time.monotonic()
    verdicts: Counter[str] = Counter()
    for number in numbers:
        root = keep / f"seed-{seed}-batch-{number}"
        root.mkdir(parents=True)
        faulthandler.dump_traceback_later(HANG, exit=True)
        try:
            verdicts += Batch(seed, number).run(root)
            if number % PATCH_EVERY == 0:
                verdicts += PatchBatch(seed, number).run(root / "patches")
        except Exception:
            traceback.print_exc()
            again = f"--seed {seed} --first {number} --batches 1"
            print(f"FAILED: batch {number}, kept in {root}; again with {again}", flush=True)
            return 1
        finally:
            faulthandler.cancel_dump_traceback_later()
        shutil.rmtree(root)
        now = time.monotonic()
        if now - said > 5 or now - began > seconds or number == numbers[-1]:
            said = now
            print(progress(verdicts, now - began), flush=True)
        if now - began > seconds:
            break
    return 0


def progress(verdicts: Counter[str], seconds: float) -> str:
    cases = verdicts.total()
    reasons = ", ".join(f"{count} {reason}" for reason, count in verdicts.most_common())
    return f"{cases} cases, {cases / seconds:.0f} a second, {MUTANTS} a batch: {reasons}"


if __name__ == "__main__":
    # BLAS must not start threads, since the fuzzer's process forks, like the aggregator's.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    sys.exit(main())
