"""Runs the operators in one run of the fault runner.

Like a kubelet, this module starts an operator again whenever one has ended.
"""

import asyncio
import itertools
import json
import os
import pathlib
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any

from fedoperator.kube import errors
from fedoperator.kube.api_session import ApiSession
from tests.faults.processes import Process, Processes, start_plainly
from tests.faults.proxy import Proxy

RIVALS = ("one", "other")
HAND_OVER = 2.5
"""Seconds between two changes of the lease's holder.

Operators renew the lease every two seconds, so each operator can renew the lease once.
"""


@dataclass(kw_only=True)
class Operators:
    """Runs one operator, or two `rivals`, in a run of the runner. plainly: whether operators start
    without the fork server. says: a function that adds a line to the run's log.
    """

    processes: Processes
    namespace: str
    token: str
    folder: pathlib.Path
    plainly: bool
    rivals: bool
    says: Callable[[str], None]
    wrong: list[str] = field(default_factory=list)
    _identity: int = 0
    _running: dict[str, Process] = field(default_factory=dict)

    @property
    def log(self) -> str:
        """The log lines of all operators of the run."""
        path = self.folder / "operator.log"
        return path.read_text() if path.exists() else ""

    def parts(
        self, api: ApiSession, proxy: Proxy, server: str
    ) -> Sequence[Coroutine[Any, Any, None]]:
        """The coroutines that keep the operators running. server: the address of the proxy."""
        (self.folder / "kubeconfig").write_text(json.dumps(_kubeconfig(server, self.token)))
        if not self.rivals:
            return [self._keep("operator", proxy)]
        return [*(self._keep(name, proxy) for name in RIVALS), self._hand_over(api, proxy)]

    def kill(self, stranger: bool) -> None:
        """Kill the running operator. stranger: whether the next operator gets another identity."""
        self._identity += stranger
        for operator in self._running.values():
            operator.kill()

    async def _keep(self, name: str, proxy: Proxy) -> None:
        """Start an operator again whenever it has ended."""
        try:
            while True:
                if not self.rivals:
                    proxy.restarted()
                operator = self._running[name] = await self._started(name)
                self.says(f"{name} starts")
                code = await asyncio.shield(operator.ended)
                self.says(f"{name} ended with {code}")
                if code != -9:
                    # A false answer of the proxy may end the operator, and so may a rival operator
                    # that holds the lease.
                    if not proxy.misled and not self.rivals:
                        self.wrong.append(f"{name} ended by itself with {code}")
                    await asyncio.sleep(0.5)
        finally:
            for operator in self._running.values():
                operator.kill()

    async def _started(self, name: str) -> Process:
        environment = {
            "KUBECONFIG": str(self.folder / "kubeconfig"),
            "FEDTRAIN_CONTROLLER_IMAGE": "ctl:1",
            "FEDTRAIN_HOST": "127.0.0.1",
            "FEDTRAIN_PORT": "0",
            "FEDTRAIN_NAMESPACE": self.namespace,
            "FEDTRAIN_LEASE_NAMESPACE": self.namespace,
            "FEDTRAIN_IDENTITY": f"{name}-{self._identity}",
            # Do not load the system's certificates, which takes 20 ms: the proxy speaks HTTP. In a
            # pod, the operator loads only the cluster's own certificate.
            "SSL_CERT_FILE": os.devnull,
        }
        log = self.folder / "operator.log"
        if self.plainly:
            return await start_plainly(environment, log)
        return await self.processes.start("operator", environment, log)

    async def _hand_over(self, api: ApiSession, proxy: Proxy) -> None:
        """Give the lease to the two rival operators in turn; the old holder notices the change
        late.
        """
        leases = f"/apis/coordination.k8s.io/v1/namespaces/{self.namespace}/leases"
        for heir in itertools.cycle(RIVALS):
            await asyncio.sleep(HAND_OVER)
            try:
                lease = await api.request("GET", f"{leases}/fedtrain-operator")
                lease["spec"]["holderIdentity"] = f"{heir}-0"
                await api.request("PUT", f"{leases}/fedtrain-operator", lease)
            except errors.Conflict, errors.Gone, errors.Unavailable:
                continue
            self.says(f"the lease goes to {heir}")
            proxy.hit.append(f"the lease went to {heir}")


def _kubeconfig(server: str, token: str) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "proxy", "cluster": {"server": server}}],
        "users": [{"name": "operator", "user": {"token": token}}],
        "contexts": [{"name": "it", "context": {"cluster": "proxy", "user": "operator"}}],
        "current-context": "it",
    }
