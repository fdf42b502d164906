"""Runs a site's tasks as processes on this machine."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime

from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import AttemptKey, WorkloadState, WorkloadStatus
from fedoperator.rounds.workloads import workload_name
from fedoperator.runtime.executor import Executor
from fedoperator.runtime.local_commands import HubAddress, Machine
from fedoperator.sites.agent.consent.base import ConsentStore
from fedoperator.sites.agent.runner import workloads
from fedoperator.sites.agent.runner.base import Host
from fedoperator.sites.records.consent.coverage import Consent


class ProcessRunner(Host):
    """Starts new processes for each task."""

    token_mode = 0o600
    keeps_logs = True

    def __init__(self, machine: Machine, executor: Executor) -> None:
        self._machine = machine
        self._executor = executor
        self._offers: dict[str, Offer] = {}

    def poll(self) -> bool:
        return self._executor.poll()

    def statuses(self) -> Mapping[str, WorkloadStatus]:
        return {
            workload.name: replace(workload, queued=workload.state is WorkloadState.PENDING)
            for workload in self._executor.observe().workloads
        }

    def start(self, offer: Offer, consent: Consent) -> None:
        given = consent.spec.give
        machine = workloads.machine_for(offer, given, self._machine)
        self._executor.create(workloads.build_process_workload(offer, given), machine)
        self._offers[offer.id] = offer

    def launch(self, offer: Offer, consent: Consent, residence: workloads.Residence) -> None:
        given, hub = consent.spec.give, HubAddress(port=residence.hub[1])
        machine = replace(workloads.machine_for(offer, given, self._machine), hub=hub)
        workload = workloads.build_process_workload(offer, given)
        self._executor.create(residence.apply_to(workload, offer, given), machine)

    def record(self, outcome: WorkloadStatus) -> None:
        self._executor.record(outcome)

    def locate_log(self, offer: Offer, first: AttemptKey) -> str:
        name = workload_name(offer.task.training, first)
        return f"logs/{offer.task.uid}.{name}{workloads.RESIDENT_SUFFIX}.log"

    def is_allowed(self, workload: WorkloadStatus, consents: ConsentStore, now: datetime) -> bool:
        # A new agent kills the processes of the last one, so it knows every unfinished offer.
        return not consents.check(self._offers[workload.name], now, is_newest=False).lacks_consent

    def stop(self, workload: WorkloadStatus) -> None:
        self._offers.pop(workload.name, None)
        self._executor.delete(workload)
