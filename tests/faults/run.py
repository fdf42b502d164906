"""Does one planned run of the fault runner, with its own namespace, simulator, proxy and operator,
and finds its problems.
"""

import asyncio
import contextlib
import os
import pathlib
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

from fedoperator.controller.work_queue import RESYNC_PERIOD
from fedoperator.kube import errors
from fedoperator.kube.api_session import ApiSession
from tests.faults import verdict
from tests.faults.faults import Fault
from tests.faults.garbage_collector import Collector
from tests.faults.job_simulator import JobSimulator
from tests.faults.mirror import Mirror, View, path
from tests.faults.operators import Operators
from tests.faults.processes import Processes
from tests.faults.proxy import Proxy, Upstream
from tests.faults.scenarios import SCENARIOS, Scenario, User
from tests.faults.verdict import End
from tests.support.controller.harness import NAME

STUCK = float(os.environ.get("FEDTRAIN_FAULTS_SECONDS", "60"))
"""Seconds without a write after which a run has failed, unless its training is at its end.

The test requires only that the training reaches its end. The time until a training ends depends on
other programs' load on the processor, so the runner only measures and reports this time.
"""

ENDLESS = 10 * STUCK
"""A training must reach its end within this many seconds after the last fault, even if the operator
still writes.
"""

NOT_CONVERGED = "not at its end, and it"

QUIET = 2.5
"""Seconds without a write after which a run counts as quiet: longer than two pauses between
reconciliations.
"""

SETTLES = 20.0
"""All writes must stop within this many seconds after the end of the training."""

CLEANED = (
    "federatedtrainings",
    "federatedrounds",
    "jobs",
    "pods",
    "services",
    "networkpolicies",
    "persistentvolumeclaims",
    "events",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Surroundings:
    """The parts of a runner that all its runs share."""

    api: ApiSession
    mirror: Mirror
    upstream: Upstream
    processes: Processes
    token: str
    folder: pathlib.Path


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """A planned run: a scenario and its faults. replay: the arguments that repeat the run."""

    scenario: str
    faults: tuple[Fault, ...] = ()
    replay: str = ""
    plainly: bool = False
    """Whether the operator is started without the fork server."""
    rivals: bool = False
    """Whether the run has two operators, which get the lease in turn at any moment."""

    old_lists: int = 0
    """After the user has applied the training again, the operator gets this many old lists."""

    def __str__(self) -> str:
        wrong = "; ".join(map(str, self.faults)) or "undisturbed"
        return f"{self.scenario}: {wrong}"


@dataclass(kw_only=True)
class Outcome:
    """The result of a run. wrong: the run's problems as sentences; empty for a run without
    problems.
    """

    point: Point
    end: End | None = None
    wrong: list[str] = field(default_factory=list)
    hit: list[str] = field(default_factory=list)
    written: list[str] = field(default_factory=list)
    verbs: set[tuple[str, str, str]] = field(default_factory=set)
    story: list[str] = field(default_factory=list)
    log: str = ""
    seconds: float = 0.0
    converged: float = 0.0
    """Seconds from the last fault to the end of the training."""

    @property
    def stuck(self) -> bool:
        return any(sentence.startswith(NOT_CONVERGED) for sentence in self.wrong)


class Run(User):
    """Does one planned run in a namespace of its own.

    `slot` is a number from which the run's hub gets an address of its own.
    """

    def __init__(self, around: Surroundings, point: Point, name: str, slot: int) -> None:
        self.point, self.namespace = point, name
        self.scenario: Scenario = SCENARIOS[point.scenario]
        self.view = View()
        self.outcome = Outcome(point=point)
        self._around, self._api = around, around.api
        self._address = _own_address(slot)
        self._folder = around.folder / name
        self._began = time.monotonic()
        self._away = False
        self._operators = Operators(
            processes=around.processes,
            namespace=name,
            token=around.token,
            folder=self._folder,
            plainly=point.plainly,
            rivals=point.rivals,
            says=self._says,
            wrong=self.outcome.wrong,
        )
        self.proxy = Proxy(around.upstream, self._operators.kill, point.faults)

    async def run(self) -> Outcome:
        self._folder.mkdir()
        try:
            async with self._namespace(), asyncio.TaskGroup() as group:
                parts = [
                    group.create_task(part)
                    for part in (
                        self._job_simulator().run(),
                        Collector(self._api, self.namespace, self.view).run(),
                        *self._operators.parts(self._api, self.proxy, await self.proxy.open()),
                    )
                ]
                try:
                    await self._play()
                finally:
                    for part in parts:
                        part.cancel()
        finally:
            await self.proxy.close()
        outcome, proxy = self.outcome, self.proxy
        outcome.hit, outcome.written, outcome.verbs = proxy.hit, proxy.written, proxy.verbs
        outcome.log = self._operators.log
        outcome.seconds = time.monotonic() - self._began
        lines = [line for line in outcome.log.splitlines() if "traceback=" in line]
        # kopf logs a traceback for every error answer, so only tracebacks of fedtrain's own loggers
        # count.
        if any("logger=fedoperator" in line for line in lines):
            outcome.wrong.append("the operator's log has a traceback")
        return outcome

    def _job_simulator(self) -> JobSimulator:
        around = self._around
        return JobSimulator(
            self._api,
            self.namespace,
            self.view,
            self.scenario,
            around.processes,
            self._address,
            self._folder,
        )

    def _says(self, what: str) -> None:
        self.outcome.story.append(f"{time.monotonic() - self._began:7.2f} {what}")

    def happened(self, what: str, *, away: bool) -> None:
        """Tell the run about an outage: the run's time limit begins anew.

        away: whether the API server is away now. The run has no time limit until it is back.
        """
        self._away = away
        self._says(what)
        self.proxy.hit.append(what)
        self.proxy.hit_at = asyncio.get_running_loop().time()

    # User -------------------------------------------------------------------------------------

    async def _play(self) -> None:
        """Run the scenario until its training has ended and all writes have stopped; fill
        `outcome`.
        """
        self.view.listeners.append(
            lambda kind, name, it: self._says(f"{kind.lower()} {' '.join(name)} {_told(it)}")
        )
        await self.apply()
        user = asyncio.create_task(self.scenario.user(self))
        try:
            while not (user.done() and self.scenario.done(self.view)):
                loop = asyncio.get_running_loop()
                stuck = self._stuck(loop.time())
                if stuck is not None:
                    self.outcome.wrong.append(f"{NOT_CONVERGED} {stuck}")
                    break
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(0.5):
                        await self.view.until(lambda v: user.done() and self.scenario.done(v))
            else:
                self._says("it is at its end")
                now = asyncio.get_running_loop().time()
                self.outcome.converged = now - self.proxy.hit_at
                await self._becomes_quiet()
                user.result()  # `result` raises an error of the scenario's simulated user
        finally:
            user.cancel()
            await asyncio.gather(user, return_exceptions=True)
        self.outcome.end = verdict.end_of(self.view, self.proxy.abandoned)
        self.outcome.wrong += verdict.violations(self.view)

    def _stuck(self, now: float) -> str | None:
        if self._away:
            return None
        patience = STUCK
        if any(fault.gives_old_lists for fault in self.point.faults):
            patience += (
                1.1 * RESYNC_PERIOD
            )  # only a resync shows a change that an old list has hidden
        if now - max(self.proxy.wrote_at, self.proxy.hit_at) > patience:
            return f"has not written for {patience:.0f} s"
        if now - self.proxy.hit_at > ENDLESS:
            return f"has written for {ENDLESS:.0f} s"
        return None

    async def _becomes_quiet(self) -> None:
        """Wait until the operator writes nothing and no orphaned object is left."""
        loop, proxy = asyncio.get_running_loop(), self.proxy
        began = loop.time()
        while self._away or loop.time() < max(began, proxy.hit_at) + SETTLES:
            since = max(proxy.wrote_at, proxy.hit_at, proxy.led_at, proxy.listed_at)
            writes = loop.time() - since <= QUIET
            if not writes and not any(verdict.orphans(self.view)):
                return
            await asyncio.sleep(0.1)
        if writes:
            self.outcome.wrong.append(f"it still writes {SETTLES:.0f} s after its end")

    async def apply(self) -> None:
        if self.view.created["federatedtrainings", NAME]:
            self.proxy.old_lists = self.point.old_lists
        where = path("federatedtrainings", self.namespace)
        await self._insists("POST", where, self.scenario.training)

    async def edit(self, **changes: Any) -> None:
        where = path("federatedtrainings", self.namespace, NAME)
        self._says(f"the user edits {', '.join(changes)}")
        while True:
            training = await self._insists("GET", where)
            training["spec"] |= changes
            try:
                await self._insists("PUT", where, training)
                return
            except errors.Conflict:
                continue

    async def delete(self) -> None:
        self._says("the user deletes the training")
        where = path("federatedtrainings", self.namespace, NAME)
        await self._insists("DELETE", where, {"propagationPolicy": "Background"})

    async def _insists(self, method: str, where: str, body: Any = None) -> Any:
        """Repeat the request while the API server is away.

        A write whose answer was lost counts as done.
        """
        again = False
        while True:
            try:
                return await self._api.request(method, where, body)
            except errors.Unavailable:
                again = True
                await asyncio.sleep(0.3)
            except errors.AlreadyExists, errors.Gone:
                if not again:
                    raise
                return {}

    # Namespace --------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def _namespace(self) -> AsyncIterator[None]:
        document = {"metadata": {"name": self.namespace}}
        await self._insists("POST", "/api/v1/namespaces", document)
        bound = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{self.namespace}/rolebindings"
        await self._insists("POST", bound, _binding())
        self._around.mirror.views[self.namespace] = self.view
        try:
            yield
        finally:
            del self._around.mirror.views[self.namespace]
            # By default a deleted Job waits for a garbage collector, and this API server has none.
            at_once = {"propagationPolicy": "Background"}
            for plural in CLEANED:
                await self._insists("DELETE", path(plural, self.namespace), at_once)


def _own_address(slot: int) -> str:
    """A loopback address for the hub, whose port is fixed.

    The hubs of benches in other processes have other addresses.
    """
    return f"127.{64 + os.getpid() % 128}.{os.getpid() // 128 % 256}.{slot + 1}"


def _told(it: Any) -> str:
    """The phase or state of an object, as text for the run's log."""
    status = it.get("status") or {}
    said = [str(status.get(key, "")) for key in ("phase", "reason")]
    participants = status.get("participants")
    if isinstance(participants, list):
        said += [f"{p['name']}:{p['state']}:{p['attempt']}" for p in participants]
    said += [c["type"] for c in status.get("conditions") or () if c.get("status") == "True"]
    return " ".join(filter(None, said))


def _binding() -> dict[str, Any]:
    group = "rbac.authorization.k8s.io"
    return {
        "metadata": {"name": "operator"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "operator"},
        "subjects": [{"kind": "ServiceAccount", "name": "operator", "namespace": "default"}],
    }
