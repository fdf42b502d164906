"""By default, `python -m tests.faults` kills the operator at each write of each scenario; options
select other runs.

The exit code is 0 if every run came to the end of its scenario and no run broke a rule.

FEDTRAIN_FAULTS_AT_ONCE sets the number of parallel runs, by default four for each core. A run fails
if its operator writes nothing for FEDTRAIN_FAULTS_SECONDS, by default 60.
"""

import argparse
import asyncio
import pathlib
import random
import signal
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence

from devcluster import apiserver
from tests.faults import outages, runner
from tests.faults.faults import POSITIONS
from tests.faults.run import Outcome, Point
from tests.faults.runner import FaultRunner
from tests.faults.scenarios import SCENARIOS
from tests.support.kubectl import installed

PROGRESS = 15.0
"""Seconds between two lines about the runner's progress."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.faults", description=__doc__)
    parser.add_argument("--scenario", choices=SCENARIOS, help="only this one", action="append")
    one = parser.add_argument_group("one run of one --scenario, with its story")
    one.add_argument("--write", type=int, metavar="N", help="kill the operator at its Nth write")
    one.add_argument("--position", choices=POSITIONS, default="after")
    one.add_argument("--crashes", metavar="SEED", help="the two crashes of that seed")
    one.add_argument("--mix", metavar="SEED", help="the faults of that seed")
    one.add_argument("--undisturbed", action="store_true")
    many = parser.add_argument_group("many runs")
    many.add_argument(
        "--part", type=int, default=1, metavar="N", help="one crash point of N; 0: none"
    )
    many.add_argument("--doubles", type=int, default=0, metavar="N", help="random double crashes")
    many.add_argument("--mixes", type=int, default=0, metavar="N", help="random mixes of faults")
    many.add_argument(
        "--outages",
        type=float,
        metavar="SECONDS",
        help="run outages instead: kill the API server every half minute, and etcd once",
    )
    many.add_argument(
        "--rivals",
        type=float,
        metavar="SECONDS",
        help="run rivals instead: for this time, two operators hold each lease in turn",
    )
    many.add_argument(
        "--seconds", type=float, help="do the runs in random order, and begin none after this time"
    )
    many.add_argument("--seed", type=int, default=int(time.time()))
    wanted = parser.parse_args()
    if _is_one(wanted) and len(wanted.scenario or ()) != 1:
        parser.error("one run needs one --scenario")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        apiserver.server() as server,
        tempfile.TemporaryDirectory(prefix="fedtrain-faults-") as folder,
    ):
        installed(server.kubeconfig)
        try:
            return asyncio.run(_main(wanted, server, pathlib.Path(folder)))
        except KeyboardInterrupt:
            print("interrupted", flush=True)
            return 130


def _is_one(wanted: argparse.Namespace) -> bool:
    return bool(wanted.write or wanted.crashes or wanted.mix or wanted.undisturbed)


async def _main(wanted: argparse.Namespace, server: apiserver.Server, folder: pathlib.Path) -> int:
    began = time.monotonic()
    async with FaultRunner.open(server.kubeconfig, folder) as faults:
        try:
            return await _wanted(wanted, server, faults)
        finally:
            spent = runner.processor_seconds()
            of_each = ", ".join(f"{name} {seconds:.0f}" for name, seconds in spent.most_common(4))
            seconds = time.monotonic() - began
            print(f"{seconds:.0f} s, {spent.total():.0f} s of processor ({of_each})", flush=True)


async def _wanted(wanted: argparse.Namespace, server: apiserver.Server, faults: FaultRunner) -> int:
    if wanted.outages:
        outcomes = outages.outages(faults, server, wanted.outages)
        return 1 if await _count("outages", outcomes, None) else 0
    if wanted.rivals:
        outcomes = outages.rivals(faults, wanted.rivals)
        return 1 if await _count("rivals", outcomes, None) else 0
    if _is_one(wanted):
        return await _one(faults, wanted)
    names = wanted.scenario or list(SCENARIOS)
    if wanted.seconds is not None:
        return await _sample(faults, wanted, names)
    # Run the scenarios side by side, since the last runs of a scenario mostly wait, for example for
    # a resync.
    failed = await asyncio.gather(*(_scenario(faults, wanted, name, names) for name in names))
    return 1 if any(failed) else 0


async def _scenario(
    faults: FaultRunner, wanted: argparse.Namespace, name: str, names: Sequence[str]
) -> int:
    """Do the requested runs of a scenario; return the number of failed runs."""
    points = await _plan(faults, wanted, name, names)
    return await _is_broken(faults, name) + await _count(name, faults.all(points), len(points))


async def _sample(faults: FaultRunner, wanted: argparse.Namespace, names: Sequence[str]) -> int:
    """Do as many of the requested runs as there is time for; return the exit code."""
    plans = await asyncio.gather(*(_plan(faults, wanted, name, names) for name in names))
    points = [point for plan in plans for point in plan]
    random.Random(wanted.seed).shuffle(points)
    broken = [await _is_broken(faults, name) for name in names]
    outcomes = faults.run_until(iter(points), time.monotonic() + wanted.seconds)
    return 1 if await _count("sample", outcomes, len(points)) or any(broken) else 0


async def _plan(
    faults: FaultRunner, wanted: argparse.Namespace, name: str, names: Sequence[str]
) -> list[Point]:
    """The requested runs of a scenario."""
    writes = len((await faults.undisturbed(name)).written)
    points = runner.crash_points(name, writes)
    points = runner.a_part(points, wanted.part) if wanted.part else []
    share = range(names.index(name), wanted.doubles, len(names))
    points += [runner.double_crash(name, f"{wanted.seed}-{n}", writes) for n in share]
    share = range(names.index(name), wanted.mixes, len(names))
    points += [runner.mix(name, f"{wanted.seed}-{n}", writes) for n in share]
    return points


async def _is_broken(faults: FaultRunner, name: str) -> bool:
    """Whether a scenario fails even without faults; print its problems."""
    undisturbed = await faults.undisturbed(name)
    for wrong in undisturbed.wrong:
        print(f"{name}, undisturbed: {wrong}", flush=True)
    return bool(undisturbed.wrong)


async def _count(name: str, outcomes: AsyncIterator[Outcome], of: int | None) -> int:
    """Print each failed run, and now and then the progress; return the number of failed runs."""
    began = time.monotonic()
    done, failed, reached, said = 0, 0, 0, began
    slowest: tuple[float, str] = (0.0, "")
    async for outcome in outcomes:
        done += 1
        reached += bool(outcome.hit)
        failed += bool(outcome.wrong)
        slowest = max(slowest, (outcome.converged, outcome.point.replay))
        tell(outcome)
        if time.monotonic() - said > PROGRESS:
            said = time.monotonic()
            far = f"{done} of {of}" if of else f"{done} in {said - began:.0f} s"
            print(f"{name}: {far}, {failed} failed", flush=True)
    print(
        f"{name}: {done} points ({reached} reached), {done - failed} converged,"
        f" the slowest {slowest[0]:.0f} s after its last fault ({slowest[1]}),"
        f" {time.monotonic() - began:.0f} s",
        flush=True,
    )
    return failed


def tell(outcome: Outcome) -> None:
    """Print the problems of a run and the command that repeats it; print nothing for a run without
    problems.
    """
    if not outcome.wrong:
        return
    print(f"FAILED {outcome.point}")
    if outcome.point.replay:  # outages and rivals depend on timing, so no command repeats one run
        print(f"  again: python -m tests.faults {outcome.point.replay}")
    for hit in outcome.hit:
        print(f"  happened: {hit}")
    for wrong in outcome.wrong:
        print(f"  wrong: {wrong}")
    for line in (*outcome.story[-12:], *outcome.log.splitlines()[-12:]):
        print(f"  last: {line[:300]}")
    sys.stdout.flush()


async def _one(faults: FaultRunner, wanted: argparse.Namespace) -> int:
    (name,) = wanted.scenario
    undisturbed = await faults.undisturbed(name)
    writes = len(undisturbed.written)
    outcome = undisturbed
    if wanted.write:
        point = runner.crash_point(name, wanted.write, wanted.position)
        outcome = await faults.run(point)
    elif wanted.crashes:
        outcome = await faults.run(runner.double_crash(name, wanted.crashes, writes))
    elif wanted.mix:
        outcome = await faults.run(runner.mix(name, wanted.mix, writes))
    print(outcome.log)
    print("\n".join(outcome.story))
    for number, write in enumerate(outcome.written, 1):
        print(f"write {number}: {write}")
    tell(outcome)
    print(f"{outcome.point} took {outcome.seconds:.1f} s")
    return 1 if outcome.wrong else 0


if __name__ == "__main__":
    sys.exit(main())
