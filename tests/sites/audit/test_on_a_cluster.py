"""The log of an agent on a cluster, and the pod that reads it from the claim.

No kubelet runs here, so the pod's command runs as a process instead.
"""

import io
import json
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from fedoperator.cli.main import main
from fedoperator.client.kube import KubeClient
from fedoperator.client.volumes import download, saved_settings
from fedoperator.common.errors import UsageError
from fedoperator.owner import claim_reader
from fedoperator.resources import placement
from fedoperator.sites.records.audit import log
from tests.support.resources.pod_security import offences
from tests.support.sites.audit_logs import read_entries, read_events
from tests.support.sites.cluster_agent import IMAGE, agent, coordinator, withdraw
from tests.support.sites.cluster_gateway import until

__all__ = ["agent", "coordinator"]  # fixtures

FOLDERS = ["audit", "results"]


def pack(claim: Path, folders: list[str]) -> bytes:
    _, *arguments = download.build_command(str(claim), folders)
    return subprocess.run([sys.executable, *arguments], check=True, capture_output=True).stdout


def unpack(archived: bytes, folders: list[str], out: Path) -> None:
    with tarfile.open(fileobj=io.BytesIO(archived), mode="r|") as archive:
        download.extract(archive, folders, out)


def test_only_finished_regular_files_are_copied_and_a_short_copy_fails(tmp_path: Path) -> None:
    claim, out = tmp_path / "claim", tmp_path / "out"
    for name in ("results/a/received/model", "results/.tmp-b/model", "scratch/notes"):
        (claim / name).parent.mkdir(parents=True)
        (claim / name).write_text("content")
    (claim / "results/a/same").hardlink_to(claim / "results/a/received/model")
    (claim / "results/a/link").symlink_to(claim / "scratch/notes")
    archived = pack(claim, FOLDERS)
    unpack(archived, FOLDERS, out)
    copied = {str(p.relative_to(out)): p.read_text() for p in out.rglob("*") if p.is_file()}
    assert copied == {"results/a/received/model": "content", "results/a/same": "content"}
    with tarfile.open(fileobj=io.BytesIO(archived)) as archive:
        second = archive.getmembers()[1].offset
    with pytest.raises(tarfile.TarError, match="ended early"):
        unpack(archived[:second], FOLDERS, tmp_path / "short")


@pytest.mark.parametrize("name", ["audit/../../outside", "/audit/outside", "consents/a.yaml"])
def test_the_pod_cannot_write_elsewhere(tmp_path: Path, name: str) -> None:
    archived = io.BytesIO()
    with tarfile.open(fileobj=archived, mode="w|") as archive:
        archive.addfile(tarfile.TarInfo(name))
    with pytest.raises(tarfile.TarError, match="not requested"):
        unpack(archived.getvalue(), FOLDERS, tmp_path / "out")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.apiserver
async def test_the_pod_runs_like_the_agent_even_after_it_is_uninstalled(harness, kubectl) -> None:
    server = KubeClient(harness.namespace, kubectl.kubeconfig)
    with pytest.raises(UsageError, match="has no claim"):
        claim_reader.build_pod(server, None)
    settings = {
        "containers": [{"name": "agent", "image": "kept"}],
        "securityContext": {"fsGroup": 7},
    }
    annotations = {saved_settings.ANNOTATION: json.dumps(settings)}
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"metadata": {"name": "fedtrain-site", "annotations": annotations}, "spec": spec}
    server.post(server.core_path("persistentvolumeclaims"), claim)
    pod = claim_reader.build_pod(server, None)
    server.post(server.core_path("pods"), pod)
    assert list(offences(pod)) == []
    (container,) = pod["spec"]["containers"]
    assert (container["image"], pod["spec"]["securityContext"]["fsGroup"]) == ("kept", 7)
    assert container["volumeMounts"][0]["readOnly"]

    running = {"nodeName": "node-2", "containers": [{"name": "agent", "image": "running"}]}
    metadata = {"name": "agent", "labels": {"app.kubernetes.io/component": "agent"}}
    server.post(server.core_path("pods"), {"metadata": metadata, "spec": pod["spec"] | running})
    spec = claim_reader.build_pod(server, None)["spec"]
    assert placement.list_required_nodes(spec) == {"node-2"}
    assert spec["containers"][0]["image"] == "running"


@pytest.mark.promise
@pytest.mark.apiserver
async def test_the_consent_holds_the_last_digest_and_a_copy_can_be_verified(
    agent, tmp_path: Path, monkeypatch, capsys
) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    await agent.allow(offer)
    await until(agent.job)
    await agent.train(offer)
    await agent.told(offer, "Succeeded")

    async def holds_the_last_digest() -> bool:
        return (await agent.consent())["status"].get("log") == str(log.read_head(agent.claim))

    await until(holds_the_last_digest)
    assert read_events(agent.claim) == ["consent given", "task", "result"]
    assert read_entries(agent.claim, "task")[0]["digest"] == IMAGE.partition("@")[2]

    def copy_folders(_, folders: list[str], out: Path, __) -> None:
        unpack(pack(agent.claim, folders), folders, out)

    monkeypatch.setattr(claim_reader, "copy_folders", copy_folders)
    command = ["site", "log", "-n", agent.harness.namespace, f"--kubeconfig={agent.admin}"]
    copy = tmp_path / "copy"
    assert main([*command, f"--copy={copy}"]) == 0
    assert capsys.readouterr().err == ""
    (copy / "audit/head").unlink()
    (copy / "audit/log.jsonl").write_bytes(b"\n".join(list(log.read_lines(copy))[:-1]))
    assert main(["site", "log", f"--out={copy}"]) == 1
    assert "entry 3 is missing, according to the consent digits.north" in capsys.readouterr().err

    async def is_withdrawn() -> bool:
        return "consent withdrawn" in read_events(agent.claim)[-2:]

    await withdraw(agent)
    await until(is_withdrawn)
    assert main([*command, "--verify"]) == 0
