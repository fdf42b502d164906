"""Runs trainings during repeated outages of the API server, and with rival operators.

`outages` kills the API server every half minute, and etcd once. `rivals` gives the lease to two
operators in turn. Every training must come to the same end as without outages.
"""

import asyncio
import itertools
import time
from collections.abc import AsyncIterator, Iterator

from devcluster.apiserver import Server
from tests.faults.run import Outcome, Point
from tests.faults.runner import FaultRunner
from tests.faults.scenarios import SCENARIOS

EVERY = 30.0
"""Seconds between two kills of the API server."""


async def outages(faults: FaultRunner, server: Server, seconds: float) -> AsyncIterator[Outcome]:
    """Run trainings for `seconds` during outages of the API server; yield the outcome of each."""
    await asyncio.gather(*map(faults.undisturbed, SCENARIOS))
    until = time.monotonic() + seconds
    killing = asyncio.create_task(_kill(faults, server, until))
    try:
        async for outcome in faults.run_until(_cycle_scenarios(rivals=False), until):
            yield outcome
        await killing
    finally:
        killing.cancel()
        await asyncio.gather(killing, return_exceptions=True)


async def rivals(faults: FaultRunner, seconds: float) -> AsyncIterator[Outcome]:
    """Run trainings for `seconds` with two rival operators each; yield the outcome of each
    training.
    """
    await asyncio.gather(*map(faults.undisturbed, SCENARIOS))
    until = time.monotonic() + seconds
    async for outcome in faults.run_until(_cycle_scenarios(rivals=True), until):
        yield outcome


def _cycle_scenarios(*, rivals: bool) -> Iterator[Point]:
    return (Point(scenario=name, rivals=rivals) for name in itertools.cycle(SCENARIOS))


async def _kill(faults: FaultRunner, server: Server, until: float) -> None:
    """Kill the API server every EVERY seconds until `until`. Kill etcd too, once, after half of the
    time."""
    began = time.monotonic()
    half, etcd_died = began + (until - began) / 2, False
    while time.monotonic() < until - EVERY:
        await asyncio.sleep(EVERY)
        both = time.monotonic() > half and not etcd_died
        names = ("kube-apiserver", "etcd") if both else ("kube-apiserver",)
        etcd_died |= both
        dead = [server.processes.kill(name) for name in names]
        # On a busy machine, the API server is away for longer than a lease lasts, and operators
        # then exit.
        faults.happened(f"{' and '.join(names)} killed", away=True)
        try:
            for program in reversed(dead):
                await asyncio.to_thread(server.processes.start, program)
        finally:
            faults.happened(f"{' and '.join(names)} started again", away=False)
