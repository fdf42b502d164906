"""Prepares the agent of a site on a cluster, and runs it until a signal asks it to stop."""

import logging
import signal
from dataclasses import dataclass
from pathlib import Path

from fedoperator.api.training import Security
from fedoperator.local.folder import Folder, Refused
from fedoperator.local.signals import Signals
from fedoperator.sites import keys
from fedoperator.sites.agent import keyfile, storage
from fedoperator.sites.agent.client import Client
from fedoperator.sites.agent.consentobjects import ConsentObjects
from fedoperator.sites.agent.loop import Agent
from fedoperator.sites.agent.namespace import SiteNamespace
from fedoperator.sites.agent.requests import Requests
from fedoperator.sites.agent.sitejobs import SiteJobs
from fedoperator.sites.agent.terminal import Terminal
from fedoperator.sites.agent.transfers import Transfers

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSite:
    """The settings of a site whose agent runs on a cluster.

    url: address of the gateway. name: name of the site. namespace: the namespace of the agent, its
    consents and its Jobs. folder: where the agent's PersistentVolumeClaim is mounted. secret: the
    mounted Secret, whose file `key` is the site's key; its file `ca.crt`, if there is one, has the
    only CAs to trust. security: user and groups of the pods that the agent starts.
    """

    url: str
    name: str
    namespace: str
    folder: Path
    secret: Path
    security: Security


class LogTerminal(Terminal):
    """Writes the agent's messages to the log, because the agent on a cluster has no terminal."""

    def say(self, text: str) -> None:
        _log.info(text)


def run(site: ClusterSite) -> None:
    """Do the work of the site until a signal asks to stop. Raises Refused."""
    folder = Folder(site.folder)
    with folder.held("agent"), Signals() as signals:
        storage.prepare(folder)
        remedy = "write 64 random hexadecimal digits into `key` of the site's Secret"
        key, authorities = keyfile.read(site.secret / "key", remedy), site.secret / "ca.crt"
        if key is None:
            raise Refused(f"{site.secret}/key does not exist; {remedy}")
        client = Client(site.url, site.name, key, authorities if authorities.exists() else None)
        namespace = SiteNamespace(site.namespace, site.name)
        joining = f"fedtrain site add {site.name} --key {keys.digest_of(key)}"
        agent = Agent(
            folder=folder,
            workplace=SiteJobs(namespace, site.name, site.security),
            client=client,
            consents=ConsentObjects(namespace, folder),
            terminal=LogTerminal(),
            requests=Requests(signals.wake),
            transfers=Transfers(client, folder),
            introduction=f"the coordinator's cluster does not know this site; run there: {joining}",
        )
        try:
            agent.run(signals)
        finally:
            client.stop()
            namespace.close()
        _log.info("stopped", extra={"signal": signal.Signals(signals.told[0]).name})
