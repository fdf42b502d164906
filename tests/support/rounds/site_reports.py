"""A simulated cluster whose sites have the status that a test gives them."""

from dataclasses import replace

from fedoperator.api.site import SiteStatus, SiteTraining
from tests.support.rounds.simulator import SimulatedCluster


class WithSites(SimulatedCluster):
    sites: dict[str, SiteStatus]

    def observed(self, children=None):
        return replace(super().observed(children), sites=self.sites)

    def report(self, name: str, consent: str = "Given", *, ready: bool = True, **facts) -> None:
        record = SiteTraining(
            name="digits",
            uid=self.training.uid,
            consents={name: consent},
            ready={name: ready},
            **facts,
        )
        self.sites[name] = SiteStatus(state="Connected", reports_readiness=True, trainings=[record])
