"""`fedtrain apply --claim --secret` with a real API server, and folders for its volumes."""

import base64
import json
from pathlib import Path

import pytest

from fedoperator.cli.commands.apply import uploads
from fedoperator.client.kube import KubeClient
from fedoperator.client.volumes import temporary_pod, upload
from fedoperator.client.volumes.temporary_pod import start
from fedoperator.resources import claims
from fedoperator.resources.metadata import is_deleting
from tests.support.claim_folders import read_files, write_files
from tests.support.claim_namespace import FLAGS, Lab, a_participant, lab

__all__ = ["lab"]  # fixtures
pytestmark = pytest.mark.apiserver


def test_one_pod_binds_all_new_claims_where_the_trainers_run(lab: Lab) -> None:
    assert "claim north would be uploaded" in lab.apply(*FLAGS, "--dry-run")
    assert lab.list_objects() == lab.claims.pods == []
    lab.apply(*FLAGS, "--claim-size=south=5Gi")
    assert read_files(lab.claims.root) == {"north/train.csv": b"n", "south/train.csv": b"s"}
    (pod,) = (one["spec"] for one in lab.claims.pods)
    sizes = {
        name: lab.server.read_claim(name)["spec"]["resources"]["requests"]["storage"]
        for name in claims.list_mounted(pod)
    }
    assert sizes == {"north": "1Gi", "south": "5Gi", "north-scratch": "2Gi", "south-scratch": "2Gi"}
    assert pod["nodeSelector"] == {"pool": "gpu"}
    assert [one["key"] for one in pod["tolerations"]] == ["nvidia.com/gpu"]
    assert pod["containers"][0]["resources"]["limits"].keys() == {"cpu", "memory"}
    before = lab.list_objects()
    assert lab.apply(*FLAGS).count("unchanged") == 3
    assert lab.list_objects() == before


def test_a_scratch_claim_has_room_for_a_base_model_that_the_hub_serves(lab: Lab) -> None:
    lab.spec |= {"exchange": {"size": "2Gi"}, "model": {"base": {"claimName": "base"}}}
    said = lab.apply(*FLAGS, "--claim=base=north", "--claim-size=base=20Gi", "--dry-run")
    assert "claim north-scratch would be created: 22Gi, ReadWriteOnce" in said


def test_participants_on_different_nodes_get_their_disks_there(lab: Lab) -> None:
    lab.spec["exchange"] = {"size": "1Gi", "storageClassName": "files"}
    lab.spec["participants"][1]["trainer"] = {"nodeSelector": {"pool": "other"}, "nodes": 2}
    said = lab.apply(*FLAGS, "--dry-run")
    assert (said.count("ReadWriteMany, class files"), said.count("warning")) == (4, 0)
    said = lab.apply(*FLAGS, "--storage-class=disk")
    assert said.count("ReadWriteOnce, class disk") == 4
    assert said.count("warning") == said.count("warning: the claim south") == 2
    specs = (pod["spec"] for pod in lab.claims.pods)
    assert {spec["nodeSelector"]["pool"]: claims.list_mounted(spec) for spec in specs} == {
        "gpu": ["north", "north-scratch"],
        "other": ["south", "south-scratch"],
    }


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (FLAGS[:1], "add --claim south=FOLDER"),
        ((*FLAGS, "--claim=nort=north"), "--claim nort: the training reads no such claim"),
        ((*FLAGS, "--claim=north=south"), "--claim north names two folders"),
        ((*FLAGS, "--claim=north-scratch=north"), "a scratch claim is never uploaded"),
        ((FLAGS[0], "--claim=south=empty"), "has no files"),
        ((*FLAGS, "--secret=key=north"), "--secret key: no participants[].identity"),
        ((*FLAGS, "--overwrite=north"), "use pvc/NAME"),
        ((*FLAGS, "--claim-size=west=1Gi"), "--claim-size west"),
        ((*FLAGS, "--claim-size=south=0Gi"), "too small"),
        ((*FLAGS, "--storage-class=No Class"), "spec.storageClassName"),
        (("--storage-class=disk",), "no effect without --claim"),
    ],
)
def test_a_mistake_changes_nothing(lab: Lab, flags: tuple[str, ...], message: str) -> None:
    Path("empty").mkdir()
    assert message in lab.apply(*flags, code=1)
    assert lab.list_objects() == lab.claims.pods == []


def test_a_folder_must_have_the_paths_that_the_manifest_names(lab: Lab) -> None:
    lab.spec["model"] = {"base": {"claimName": "north", "path": "encoder"}}
    lab.spec["participants"][1]["data"]["subPath"] = "ward"
    said = lab.apply(*FLAGS, code=1)
    assert "north has no encoder" in said
    assert "south has no ward" in said


def test_other_content_is_replaced_only_on_request(lab: Lab) -> None:
    south = write_files(lab.create_claim("south"), {"train.csv": b"S", "notes": b"mine"})
    before = lab.list_objects()
    assert "'notes', 'train.csv'" in lab.apply(*FLAGS, "--overwrite=pvc/north", code=1)
    assert (lab.list_objects(), read_files(south)["train.csv"]) == (before, b"S")
    lab.apply(*FLAGS, "--overwrite=pvc/south")
    assert read_files(south) == {"train.csv": b"s"}


def test_a_secret_is_created_once_and_replaced_only_on_request(lab: Lab) -> None:
    lab.spec["privacy"] = {"roster": "0" * 32}
    lab.spec["participants"] = [{"name": "north", "identity": {"secretName": "north"}}]
    write_files(Path(), {"first/key": b"1", "first/old": b"1", "second/key": b"\xff"})
    assert "secret north created" in lab.apply("--secret=north=first")
    assert "--overwrite secret/north" in lab.apply("--secret=north=second", code=1)
    assert "secret north unchanged" in lab.apply("--secret=north=first")
    lab.apply("--secret=north=second", "--overwrite=secret/north")
    stored = lab.server.read(lab.server.core_path("secrets", "north"))
    assert stored["data"] == {"key": base64.b64encode(b"\xff").decode()}


@pytest.mark.release
def test_no_training_reads_a_claim_while_it_is_written(lab: Lab, monkeypatch) -> None:
    lab.apply(*FLAGS)
    write_files(Path("north"), {"more.csv": b"m"})
    assert "fedtrain suspend triage" in lab.apply(*FLAGS, "--overwrite=pvc/north", code=1)
    lab.run("suspend", "triage")

    def press_ctrl_c(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(upload.Transfer, "send", press_ctrl_c)
        lab.apply(*FLAGS, "--overwrite=pvc/north", code=130)
    assert claims.find_unfinished_upload(lab.server.read_claim("north"))
    assert "north has not finished" in lab.apply(FLAGS[1], code=1)
    pods = lab.server.core_path("pods")
    lab.server.post(pods, lab.claims.pods[-1] | {"metadata": {"name": "notebook"}})
    assert "the pod notebook uses" in lab.apply(*FLAGS, code=1)
    lab.server.delete(f"{pods}/notebook")
    assert "spec.suspend" in lab.apply(*FLAGS)
    assert not claims.find_unfinished_upload(lab.server.read_claim("north"))
    assert read_files(lab.claims.root / "north") == read_files(Path("north"))


def test_the_scratch_claim_of_a_started_training_is_never_recreated(lab: Lab) -> None:
    lab.apply(*FLAGS)
    lab.publish("Training")
    lab.spec["participants"].append(a_participant("west"))
    assert "claim west-scratch created" in lab.apply("--claim=west=north")
    lab.delete_claim("north-scratch")
    before = lab.list_objects()
    for name in ("triage", "second"):
        assert "would reset its privacy ledger" in lab.apply(*FLAGS, code=1, name=name)
    lab.spec["participants"][0]["scratch"] = {"claimName": "fresh"}
    lab.spec["suspend"] = True
    assert "would reset its privacy ledger" in lab.apply(*FLAGS, code=1)
    assert lab.list_objects() == before


def test_the_scratch_claim_of_a_deleted_training_is_not_overwritten(lab: Lab) -> None:
    lab.apply(*FLAGS)
    lab.server.delete(lab.server.resource_path(name="triage"))
    lab.spec["participants"] = [{"name": "north", "data": {"claimName": "north-scratch"}}]
    flags = ("--claim=north-scratch=north", "--overwrite=pvc/north-scratch")
    assert "it is a scratch claim" in lab.apply(*flags, code=1)


def test_claims_that_got_no_volume_do_not_outlast_the_command(lab: Lab, monkeypatch) -> None:
    monkeypatch.setattr(temporary_pod, "start", start)
    monkeypatch.setattr(uploads, "START_TIMEOUT", 0)
    assert "--storage-class" in lab.apply(*FLAGS, code=1)
    assert all(map(is_deleting, lab.list_objects()))
    assert lab.server.list(lab.server.core_path("pods")) == []


def test_a_finished_claim_gains_a_file_only_on_request(lab: Lab) -> None:
    lab.spec |= {"model": {"base": {"claimName": "north"}}, "suspend": True}
    lab.apply(*FLAGS)
    lab.publish("Suspended")
    write_files(Path("north"), {"README.md": b"new"})
    assert "--overwrite pvc/north" in lab.apply(*FLAGS, code=1)
    assert "BaseModelMismatch" in lab.apply(*FLAGS, "--overwrite=pvc/north", "--dry-run")
    assert read_files(lab.claims.root / "north") == {"train.csv": b"n"}


def test_a_training_that_waits_for_its_claims_is_suspended_meanwhile(lab: Lab, monkeypatch) -> None:
    lab.apply()
    path, suspended = lab.server.resource_path(name="triage"), []
    imported = {"round": 0, "path": "x/global/0/1/m", "digest": "sha256:0"}
    status = {"phase": "Blocked", "round": 1, "globalModel": imported}
    lab.server.merge_patch(f"{path}/status", {"status": status})

    def watch_start(*arguments):
        suspended.append(lab.server.read(path)["spec"]["suspend"])
        return lab.claims.start(*arguments)

    monkeypatch.setattr(temporary_pod, "start", watch_start)
    lab.apply(*FLAGS)
    assert (suspended, lab.server.read(path)["spec"]["suspend"]) == ([True], False)
    unfinished = {"metadata": {"annotations": {claims.UPLOAD_ANNOTATION: "true"}}}
    lab.server.merge_patch(lab.server.claim_path("north"), unfinished)
    assert "claim north uploaded" in lab.apply(*FLAGS)


@pytest.mark.promise
def test_the_same_data_gets_no_second_ledger(lab: Lab) -> None:
    lab.spec["privacy"] = {"budget": {"epsilon": 3, "delta": 1e-5}}
    lab.apply(*FLAGS)
    lab.publish("Succeeded")
    lab.spec["participants"][0] = a_participant("renamed", data={"claimName": "north"})
    assert "north-scratch" in lab.apply(*FLAGS, name="second", code=1)
    assert lab.server.read_claim("renamed-scratch") is None


def test_flags_that_an_existing_claim_does_not_meet_are_refused(lab: Lab) -> None:
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    metadata = {"name": "north", "annotations": {claims.UPLOAD_ANNOTATION: "true"}}
    lab.server.post(lab.server.claim_path(), {"metadata": metadata, "spec": spec})
    assert "kubectl delete pvc north" in lab.apply(*FLAGS, code=1)
    lab.delete_claim("north")
    lab.apply(*FLAGS)
    assert "size 1Gi instead of 9Gi" in lab.apply(*FLAGS, "--claim-size=north=9Gi", code=1)
    assert "class none instead of fast" in lab.apply(*FLAGS, "--storage-class=fast", code=1)


def test_an_unreadable_training_matters_only_for_its_own_claims(lab: Lab, monkeypatch) -> None:
    listed = KubeClient.list
    newer = {"metadata": {"name": "newer", "namespace": "x", "uid": "1"}, "spec": {"a": "west"}}

    def add_newer(server: KubeClient, path: str, **query: str) -> list:
        return listed(server, path, **query) + [newer] * (path == server.resource_path())

    monkeypatch.setattr(KubeClient, "list", add_newer)
    lab.apply(*FLAGS)
    newer["spec"] = {"a": "north"}
    assert "newer: this version" in lab.apply(*FLAGS, code=1)
    assert "no privacy ledger" in lab.run("privacy", "show", "pvc/north-scratch", code=1)


def test_nothing_is_uploaded_while_an_earlier_exchange_claim_is_in_the_way(lab: Lab) -> None:
    lab.create_claim("triage-exchange")
    assert "size 1Gi instead of 2Gi" in lab.apply(*FLAGS, code=1)
    assert len(lab.list_objects()) == 1


def test_a_mistake_is_refused_before_any_upload_unless_the_training_has_started(lab: Lab) -> None:
    south = lab.spec["participants"][1]
    south["trainer"] = {"resources": {"limits": {"memory": "64Gi"}}}
    assert lab.apply(*FLAGS, code=1).count("south would have no nvidia.com/gpu") == 1
    assert lab.list_objects() == []
    lab.server.post(lab.server.resource_path(), json.loads(Path("f.yaml").read_text()))
    lab.publish("Training")
    lab.spec["rounds"] = 5
    assert lab.apply().count("south would have no nvidia.com/gpu") == 1
