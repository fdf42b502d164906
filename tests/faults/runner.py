"""The fault runner: one API server, one fork server that starts the operators, and many runs at
once.
"""

import asyncio
import contextlib
import hashlib
import itertools
import math
import os
import pathlib
import ssl
import time
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import replace

from kubernetes.aio import client as kubernetes

from fedoperator.kube import api_session, errors
from tests.faults.faults import POSITIONS, Fault, a_mix, two_crashes
from tests.faults.mirror import Mirror, path
from tests.faults.processes import Processes
from tests.faults.proxy import Upstream
from tests.faults.run import STUCK, Outcome, Point, Run, Surroundings
from tests.faults.verdict import differences
from tests.support.controller import rbac

AT_ONCE = int(os.environ.get("FEDTRAIN_FAULTS_AT_ONCE", 4 * (os.cpu_count() or 2)))
"""Number of parallel runs. Each run mostly waits, and needs a fifth of a core."""


class FaultRunner:
    """Does planned runs of scenarios, and compares each run with an undisturbed run of the same
    scenario.
    """

    def __init__(self, around: Surroundings, watching: asyncio.Task[None]) -> None:
        self._around, self._watching = around, watching
        self._slots: asyncio.Queue[int] = asyncio.Queue()
        for slot in range(AT_ONCE):
            self._slots.put_nowait(slot)
        self._undisturbed: dict[str, asyncio.Task[Outcome]] = {}
        self._running: set[Run] = set()

    @classmethod
    @contextlib.asynccontextmanager
    async def open(
        cls, kubeconfig: pathlib.Path, folder: pathlib.Path, planted: str = ""
    ) -> AsyncIterator[FaultRunner]:
        """Open a runner for an API server with fedtrain's CRDs. planted: code that gives all
        operators a bug, to check that the runner finds the bug.
        """
        loaded = await api_session.load_config(kubeconfig)
        admin = api_session.ApiSession(loaded)
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(admin.close)
            mirror = Mirror(admin)
            upstream = Upstream(loaded.host, _anybodys(loaded))
            stack.push_async_callback(upstream.session.close)
            processes = await stack.enter_async_context(Processes.open(planted))
            around = Surroundings(
                api=admin,
                mirror=mirror,
                upstream=upstream,
                processes=processes,
                token=await _account(admin),
                folder=folder,
            )
            watching = asyncio.create_task(mirror.run())
            try:
                yield cls(around, watching)
            finally:
                watching.cancel()
                await asyncio.gather(watching, return_exceptions=True)

    async def run(self, point: Point) -> Outcome:
        """Do a planned run, and compare its end with the end of the scenario's undisturbed run."""
        undisturbed = await self.undisturbed(point.scenario)
        outcome = await self._run(point)
        ended = not (undisturbed.stuck or outcome.stuck)
        if ended and undisturbed.end is not None and outcome.end is not None:
            outcome.wrong += [
                sentence
                for sentence in differences(undisturbed.end, outcome.end)
                if not (_sees_old_lists(point) and sentence.startswith("deleted.jobs "))
            ]
        return outcome

    async def undisturbed(self, scenario: str) -> Outcome:
        if scenario not in self._undisturbed:
            running = self._run(Point(scenario=scenario, replay=f"--scenario {scenario}"))
            self._undisturbed[scenario] = asyncio.create_task(running)
        return await self._undisturbed[scenario]

    async def _run(self, point: Point) -> Outcome:
        slot = await self._slots.get()
        try:
            run = Run(self._around, point, f"f-{uuid.uuid4().hex[:10]}", slot)
            self._running.add(run)
            try:
                outcome = await run.run()
            finally:
                self._running.discard(run)
        finally:
            self._slots.put_nowait(slot)
        if self._watching.done():
            self._watching.result()  # `result` raises the error that ended the mirror
        return outcome

    def happened(self, what: str, *, away: bool) -> None:
        """Tell all current runs about an outage of the API server, and whether it is away now."""
        for run in self._running:
            run.happened(what, away=away)

    async def all(self, points: Sequence[Point]) -> AsyncIterator[Outcome]:
        """Do the planned runs (`points`); yield the outcome of each run when the run has ended."""
        tasks = [asyncio.create_task(self.run(point)) for point in points]
        try:
            for ended in asyncio.as_completed(tasks):
                yield await ended
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def run_until(self, points: Iterator[Point], until: float) -> AsyncIterator[Outcome]:
        """Begin planned runs until the monotonic time `until`; yield their outcomes.

        The last runs get enough time to be found stuck. Those that still wait after that, as for a
        resync, are cancelled.
        """
        running: dict[asyncio.Task[Outcome], Point] = {}
        try:
            while True:
                free = AT_ONCE - len(running) if time.monotonic() < until else 0
                for point in itertools.islice(points, free):
                    running[asyncio.create_task(self.run(point))] = point
                left = until + 1.5 * STUCK - time.monotonic()
                if not running or left <= 0:
                    break
                done, _ = await asyncio.wait(running, timeout=left, return_when="FIRST_COMPLETED")
                for task in done:
                    del running[task]
                    yield await task
        finally:
            for task, point in running.items():
                print(f"unfinished: {point} ({point.replay})", flush=True)
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)


# Planned runs -----------------------------------------------------------------------------------


def crash_points(scenario: str, writes: int) -> list[Point]:
    return [crash_point(scenario, n, p) for n in range(1, writes + 1) for p in POSITIONS]


def crash_point(scenario: str, write: int, position: str) -> Point:
    fault = Fault(kind="kill", at=write, position=position)
    replay = f"--scenario {scenario} --write {write} --position {position}"
    return Point(scenario=scenario, faults=(fault,), replay=replay)


def double_crash(scenario: str, seed: str, writes: int) -> Point:
    replay = f"--scenario {scenario} --crashes {seed}"
    return Point(scenario=scenario, faults=two_crashes(seed, writes), replay=replay)


def mix(scenario: str, seed: str, writes: int) -> Point:
    replay = f"--scenario {scenario} --mix {seed}"
    return Point(scenario=scenario, faults=a_mix(seed, writes), replay=replay)


def a_part(points: Sequence[Point], of: int) -> list[Point]:
    """One `of`-th of the planned runs, chosen by hash, so that every call returns the same runs."""
    order = sorted(points, key=lambda p: hashlib.sha256(p.replay.encode()).digest())
    return order[: math.ceil(len(points) / of)]


def processor_seconds() -> Counter[str]:
    """Processor time of this process (`runner`) and of all its descendants, by program."""
    parents: dict[int, int] = {}
    used: dict[int, tuple[str, float]] = {}
    ticks = os.sysconf("SC_CLK_TCK")
    for entry in pathlib.Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            before, _, after = (entry / "stat").read_text().rpartition(")")
        except OSError:
            continue
        pid, fields = int(entry.name), after.split()
        parents[pid] = int(fields[1])
        program = "runner" if pid == os.getpid() else before.partition("(")[2]
        used[pid] = program, sum(map(int, fields[11:15])) / ticks

    def descends(pid: int) -> bool:
        while pid > 1 and pid != os.getpid():
            pid = parents.get(pid, 0)
        return pid == os.getpid()

    found: Counter[str] = Counter()
    for pid, (program, seconds) in used.items():
        found[program] += seconds if descends(pid) else 0.0
    return found


def _anybodys(loaded: kubernetes.Configuration) -> ssl.SSLContext:
    """TLS settings to reach the API server without the administrator's certificate."""
    return ssl.create_default_context(cafile=loaded.ssl_ca_cert)


def _sees_old_lists(point: Point) -> bool:
    """Whether the proxy gives the operator old lists of Jobs in this run.

    Old lists can show finished Jobs as running; the operator then deletes these Jobs, and their
    logs are lost.
    """
    return any(fault.gives_old_lists for fault in point.faults)


def followed_by_a_stranger(point: Point) -> Point:
    """A copy of a planned run in which the operator after each kill has another identity, and must
    wait for the lease to expire.
    """
    return replace(point, faults=tuple(replace(f, stranger=True) for f in point.faults))


async def _account(admin: api_session.ApiSession) -> str:
    """The token of a ServiceAccount with the operator's permissions, in namespaces that bind its
    role.
    """
    role = {
        "metadata": {"name": "operator"},
        "rules": rbac.rules(rbac.FOR_NEW_TRAININGS + rbac.LEASES),
    }
    accounts = path("serviceaccounts", "default")
    for where, document in (
        (accounts, {"metadata": {"name": "operator"}}),
        ("/apis/rbac.authorization.k8s.io/v1/clusterroles", role),
    ):
        # An earlier runner on this API server has created the ServiceAccount or the role.
        with contextlib.suppress(errors.AlreadyExists):
            await admin.request("POST", where, document)
    made = await admin.request(
        "POST", f"{accounts}/operator/token", {"spec": {"expirationSeconds": 86400}}
    )
    token: str = made["status"]["token"]
    return token
