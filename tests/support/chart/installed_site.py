"""A site's chart on a real API server, with the requests of its owner and of its agent."""

import asyncio
import json
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import yaml

from fedoperator.api import API_VERSION, pod_defaults
from fedoperator.api.consent import KIND, PLURAL
from fedoperator.cli import main
from fedoperator.client.kube import ApiError, KubeClient
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.chart_settings import ChartSettings
from fedoperator.sites.agent.network import probe_job
from fedoperator.sites.agent.runner import workloads
from fedoperator.sites.agent.runner.kube_jobs import JobHost
from fedoperator.sites.records.consent import allowlist, coverage
from tests.support.chart.documents import CHART, Document
from tests.support.kubectl import Kubectl
from tests.support.sites.offers import an_offer

NAME = "digits.hospital-a"
GIVE = {
    "data": {"claimName": "ct-scans"},
    "scratch": {"claimName": "scratch"},
    "base": {"claimName": "llama"},
    "identity": {"secretName": "identity"},
    "env": {"SPLIT": "all"},
    "trainer": {
        "imagePullSecrets": [{"name": "registry"}],
        "nodeSelector": {"gpu": "yes"},
        "tolerations": [{"operator": "Exists"}],
        "runtimeClassName": "gvisor",
        "priorityClassName": "low",
        "sharedMemory": "1Gi",
    },
}
"""Everything that an owner can give to a Job."""

PATIENCE = 90.0
"""Seconds to wait; the API server and the garbage collector look for new CRDs only every 30 s."""


def wait_for(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.1)


def try_job(server: KubeClient, job: Document) -> str:
    """Why the API server refuses the Job, or "" if it accepts it. The Job is not stored."""
    try:
        server.post(f"/apis/batch/v1/namespaces/{server.namespace}/jobs?dryRun=All", job)
    except ApiError as refusal:
        return str(refusal)
    return ""


def a_backup() -> Document:
    """A Job that has nothing to do with fedtrain."""
    pod = {"restartPolicy": "Never", "containers": [{"name": "backup", "image": "backup"}]}
    return {"metadata": {"name": "backup"}, "spec": {"template": {"spec": pod}}}


@dataclass
class Hospital:
    """The site hospital-a in a namespace. folder: where the agent's kubeconfig is written."""

    kubectl: Kubectl
    helm: Callable[..., str]
    namespace: str
    folder: Path
    owner: KubeClient = field(init=False)
    agent: KubeClient = field(init=False)

    def run_helm(self, verb: str, *words: str | Path) -> str:
        where = (f"--kubeconfig={self.kubectl.kubeconfig}", f"--namespace={self.namespace}")
        return self.helm(verb, "fedtrain", *words, *where)

    def install(self, *options: str, chart: Path = CHART) -> None:
        values = "--set=site.name=hospital-a,site.gateway=https://fed.example.org"
        self.run_helm("install", chart, values, "--create-namespace", *options)
        code, token = self.kubectl("create", "token", "fedtrain-agent", "-n", self.namespace)
        assert code == 0, token
        kubeconfig = yaml.safe_load(self.kubectl.kubeconfig.read_text())
        kubeconfig["users"][0]["user"] = {"token": token.strip()}
        (self.folder / "kubeconfig").write_text(json.dumps(kubeconfig))
        self.owner = KubeClient(self.namespace, self.kubectl.kubeconfig)
        self.agent = KubeClient(self.namespace, self.folder / "kubeconfig")

    def upgrade(self, *options: str) -> None:
        self.run_helm("upgrade", CHART, "--reset-then-reuse-values", *options)

    def write_consent(self, name: str = NAME, give: Any = GIVE, **allow: Any) -> None:
        """Write a consent as an owner does with kubectl, without updating the allowlist."""
        spec = {"allow": coverage.build_request(an_offer()).to_dict() | allow, "give": give}
        document = {"apiVersion": API_VERSION, "kind": KIND, "metadata": {"name": name}}
        self.owner.post(self.owner.resource_path(PLURAL), {**document, "spec": spec})

    def update_allowlist(self) -> None:
        where = [f"--kubeconfig={self.kubectl.kubeconfig}", f"--namespace={self.namespace}"]
        assert main.main(["allowlist", *where]) == 0

    def read_allowlist(self) -> Document | None:
        return self.owner.read(self.owner.resource_path("federatedallowlists", "fedtrain-allowed"))

    def derive_allowlist(self) -> Document:
        consents = self.owner.list(self.owner.resource_path(PLURAL))
        return allowlist.make_allowlist(allowlist.derive_entries(consents, datetime.now(UTC)))

    def read_variables(self) -> dict[str, str]:
        """The agent's variables that have a value in the chart."""
        agent = self.kubectl.read("deployment", "fedtrain-agent", "-n", self.namespace)
        env = agent["spec"]["template"]["spec"]["containers"][0]["env"]
        return {one["name"]: one["value"].replace("$$", "$") for one in env if "value" in one}

    def read_chart(self) -> ChartSettings:
        text = self.read_variables()[pod_defaults.ENV]
        return ChartSettings(defaults=pod_defaults.PodDefaults.from_json(text))

    def make_probe(self, address: str = "127.0.0.1", image: str | None = None) -> Document:
        """The Job of the agent's network check."""
        image = image or self.read_variables()[probe_job.IMAGE_ENV]
        settings = workloads.resolve_default_settings(self.namespace, self.read_chart())
        return probe_job.build_job("hospital-a", self.namespace, image, address, settings)

    def make_job(
        self,
        offer: Offer | None = None,
        name: str = NAME,
        chart: ChartSettings | None = None,
        residence: workloads.Residence | None = None,
    ) -> Document:
        """The Job that the agent's own code creates for an offer."""
        document = self.owner.read(self.owner.resource_path(PLURAL, name))
        assert document is not None
        made: list[Document] = []

        async def create(job: Document, _: str) -> None:
            made.append(job)

        async def get_claim(_: str, __: str, claim: str) -> Document | None:
            return self.owner.read(self.owner.core_path("persistentvolumeclaims", claim))

        namespace: Any = SimpleNamespace(
            name=self.namespace,
            consents={name: document},
            cluster=SimpleNamespace(create=create, get_object=get_claim),
            call=lambda request, **_: asyncio.run(request),
        )
        chart = chart or ChartSettings(has_fast_networks=True)
        with tempfile.TemporaryDirectory() as root:
            folder = RunDir(Path(root))
            folder.create_subfolders()
            jobs = JobHost(namespace, "hospital-a", chart, folder)
            jobs.launch(offer or an_offer(), coverage.parse_consent(name, document)[0], residence)
        return json.loads(json.dumps(made[0]))

    def wait_for_policies(self, job: Document) -> None:
        """Wait until the policies are in force, and accept this Job of the agent."""
        foreign = json.loads(json.dumps(job))
        foreign["spec"]["template"]["spec"]["containers"][0]["image"] = "other"
        wait_for(lambda: "the allowlist has another image" in try_job(self.agent, foreign))
        wait_for(lambda: "-pods'" in try_job(self.agent, a_backup()))
        assert try_job(self.agent, job) == ""
