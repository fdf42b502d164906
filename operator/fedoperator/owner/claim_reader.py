"""Copies folders from the agent's claim through a temporary pod, like `fedtrain models download`.

The pod needs no agent, so it also works after `helm uninstall`: the chart leaves the agent's image
and pod settings in an annotation of the claim, which Helm keeps.
"""

from collections.abc import Sequence
from pathlib import Path

from fedoperator.api.consent import PLURAL
from fedoperator.api.participant import Data
from fedoperator.api.pod_defaults import ENV, PodDefaults
from fedoperator.client.kube import Document, KubeClient
from fedoperator.client.volumes import download, saved_settings, temporary_pod
from fedoperator.common.errors import UsageError
from fedoperator.common.yaml_text import dump_yaml
from fedoperator.resources import claims
from fedoperator.runtime import data_check
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.storage import CLAIM

_AGENT_SELECTOR = "app.kubernetes.io/component=agent"
# A subPath would make the kubelet create a missing folder, which the agent might not own.
_MOUNT = temporary_pod.Mount(CLAIM)
_TMP = "/tmp"  # noqa: S108 (in the pod)


def copy_site(server: KubeClient, folders: Sequence[str], out: Path, image: str | None) -> None:
    """Make `out` look like an agent's folder, with the cluster's consents and these `folders`."""
    for name in (log.FOLDER, "consents"):
        (out / name).mkdir()
    # The consents come first, so that the log has every entry that they name.
    for found in server.list(server.resource_path(PLURAL)):
        name = found["metadata"]["name"]
        document = {**found, "metadata": {"name": name}}
        (out / "consents" / f"{name}.yaml").write_text(dump_yaml(document), "utf-8")
    copy_folders(server, folders, out, image)


def copy_folders(server: KubeClient, folders: Sequence[str], out: Path, image: str | None) -> None:
    """Copy those of the claim's top-level `folders` that exist into `out`. Raises UsageError, and
    OSError if `out` is not writable."""
    with temporary_pod.start(server, build_pod(server, image)) as execute:
        download.copy_files(execute, _MOUNT.path, folders, out)


def check_data(server: KubeClient, data: Data, request: str) -> data_check.Verdict:
    """Run a check of the data with the agent's image, because no other has the owner's trust."""
    try:
        if (claim := server.read_claim(data.claim_name)) is None or not claims.is_bound(claim):
            raise UsageError(f"the claim {data.claim_name} has no volume yet")
        pod = build_pod(server, None, temporary_pod.Mount(data.claim_name, is_input=True))
        pod["spec"]["volumes"].append({"name": "tmp", "emptyDir": {}})
        pod["spec"]["containers"][0]["volumeMounts"].append({"name": "tmp", "mountPath": _TMP})
        with (
            temporary_pod.start(server, pod) as execute,
            execute(["python", *data_check.PROGRAM]) as stream,
        ):
            stream.write(data_check.format_input([request]))
            return data_check.parse_output(stream.finish())[0]
    except UsageError as error:
        return data_check.Verdict(unchecked=str(error))


def list_agents(server: KubeClient) -> list[Document]:
    """The agent's pods that have not ended. Raises UsageError."""
    return [
        pod
        for pod in server.list(server.core_path("pods"), labelSelector=_AGENT_SELECTOR)
        if CLAIM in claims.list_mounted(pod["spec"]) and not temporary_pod.has_ended(pod)
    ]


def build_pod(
    server: KubeClient, image: str | None, mount: temporary_pod.Mount = _MOUNT
) -> Document:
    """A pod that runs like the agent, with a claim read-only. Raises UsageError."""
    claim = server.read_claim(CLAIM)
    if claim is None:
        raise UsageError(
            f"namespace {server.namespace} has no claim {CLAIM}; name the agent's namespace with "
            "-n, or its directory with --out"
        )
    agents = list_agents(server)
    spec = agents[0]["spec"] if agents else saved_settings.read_spec(claim)
    own: Document = next((c for c in spec.get("containers", ()) if c["name"] == "agent"), {})
    if (image := image or own.get("image")) is None:
        raise UsageError(
            f"the claim {CLAIM} has no agent to take an image from; name one with --image"
        )
    settings = saved_settings.select_settings(spec, _read_defaults(own))
    pod = temporary_pod.build_pod(f"{CLAIM}-read", image, [mount], settings)
    holders = agents
    if mount != _MOUNT:
        claim = server.read_claim(mount.claim) or claim
        holders = server.list(server.core_path("pods"))
    temporary_pod.join_holders(pod, [claim], holders, ("Pending", "Running"))
    return pod


def _read_defaults(agent: Document) -> PodDefaults:
    """The defaults that the chart has given to the agent's container."""
    texts = (one.get("value", "") for one in agent.get("env", ()) if one["name"] == ENV)
    try:
        return PodDefaults.from_json(next(texts, ""))
    except ValueError as error:
        raise UsageError(f"{error}; repair the site's values with `helm upgrade`") from error
