"""Upgrades, uninstalls and deletes a site, each time on an API server of its own: the chart of
0.1.0 has a policy that can refuse the Jobs of all namespaces."""

import base64
import copy
from pathlib import Path

import pytest

from devcluster import apiserver, binaries, played
from fedoperator.owner import allowlist_sync
from tests.support.chart.documents import Document, HelmError
from tests.support.chart.installed_site import NAME, Hospital, a_backup, try_job, wait_for
from tests.support.kubectl import Kubectl
from tests.support.sites.offers import PINNED
from tests.support.tiers import for_release

pytestmark = pytest.mark.apiserver

RELEASED = Path(__file__).with_name("fedtrain-0.1.0.tgz")
"""The chart as it was released, from `helm package`."""

UNLISTED = f"registry.example.com/unlisted@sha256:{'5' * 64}"
IMAGES = {NAME: PINNED, "bare.hospital-a": PINNED, "deleted.hospital-a": "left-behind"}
ROLES = ["Init", "Train", "Evaluate", "Personalize", "Open"]  # all that 0.1.0 has


def install_released(helm, kubeconfig: Path, folder: Path) -> Hospital:
    """A site of 0.1.0, whose consents in force are digits.hospital-a and bare.hospital-a."""
    hospital = Hospital(Kubectl(binaries.built("kubectl"), kubeconfig), helm, "fedtrain", folder)
    hospital.install(chart=RELEASED)
    owner = hospital.owner
    wait_for(lambda: hospital.kubectl("get", "federatedconsents")[0] == 0)
    hospital.write_consent(roles=ROLES, until="2999-06-30T00:00:00+02:00")
    hospital.write_consent("bare.hospital-a", {}, roles=ROLES)
    hospital.write_consent("over.hospital-a", roles=ROLES, until="2020-06-30T00:00:00Z")
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedConsent"}
    for name, more in (("asked.a", {}), ("refused.a", {"spec": {"refuse": "1a2b3c4d-0000"}})):
        owner.post(
            owner.resource_path("federatedconsents"), {**kind, "metadata": {"name": name}, **more}
        )
    owner.merge_patch(owner.core_path("configmaps", "fedtrain-allowed"), {"data": IMAGES})
    return hospital


def read_images(hospital: Hospital) -> Document:
    """The images that an agent of 0.1.0 finds."""
    return hospital.agent.read(hospital.agent.core_path("configmaps", "fedtrain-allowed"))["data"]


@for_release
@pytest.mark.parametrize("server_side", ["true", "false"], ids=["Helm 4", "as Helm 3"])
def test_an_upgrade_keeps_the_key_and_changes_or_removes_the_ca(helm, tmp_path, server_side):
    def read_secret(hospital: Hospital) -> dict[str, str]:
        data = hospital.kubectl.read("secret", "fedtrain-agent", "-n", hospital.namespace)["data"]
        return {name: base64.b64decode(value).decode() for name, value in data.items() if value}

    with apiserver.api_server() as kubeconfig:
        kubectl = Kubectl(binaries.built("kubectl"), kubeconfig)
        hospital = Hospital(kubectl, helm, "fedtrain", tmp_path)
        for cas in (("", "third"), ("second", "")):
            options = ("--set=site.caFile=first", f"--server-side={server_side}")
            hospital.install(*options, "--set=crds.keep=false,rbac.create=false", chart=RELEASED)
            key = read_secret(hospital)["key"]
            for ca in cas:
                hospital.upgrade(f"--set=site.caFile={ca}")
                assert read_secret(hospital) == {"key": key} | ({"ca.crt": ca} if ca else {})
            hospital.run_helm("uninstall", "--wait")


@pytest.mark.promise
def test_an_upgrade_carries_the_consents_over(helm, tmp_path):
    with apiserver.api_server() as kubeconfig:
        hospital = install_released(helm, kubeconfig, tmp_path)
        expected = hospital.derive_allowlist()
        assert [entry["name"] for entry in expected["spec"]["consents"]] == [
            "bare.hospital-a",
            NAME,
        ]
        hospital.write_consent("unlisted.hospital-a", roles=ROLES, image=UNLISTED)  # never started
        with pytest.raises(HelmError, match=r"federatedallowlists\.yaml"):
            hospital.upgrade("--set=crds.enabled=false")

        hospital.upgrade()
        carried = hospital.read_allowlist()
        assert carried["spec"] == expected["spec"]
        assert carried["metadata"]["ownerReferences"] == expected["metadata"]["ownerReferences"]
        assert read_images(hospital) == IMAGES

        hospital.upgrade("--set=logLevel=DEBUG")
        assert hospital.read_allowlist() == carried, "from now on, only the owner writes it"


@for_release
def test_an_upgrade_after_a_failed_hook_or_a_rollback_makes_the_allowlist_again(helm, tmp_path):
    with apiserver.api_server() as kubeconfig:
        hospital = install_released(helm, kubeconfig, tmp_path)
        hospital.upgrade("--no-hooks")
        hospital.upgrade()
        assert hospital.read_allowlist()["spec"] == hospital.derive_allowlist()["spec"]

        hospital.run_helm("rollback", "1")
        for name in (NAME, "bare.hospital-a"):
            hospital.owner.delete(hospital.owner.resource_path("federatedconsents", name))
        hospital.upgrade()
        assert hospital.read_allowlist()["spec"]["consents"] == []


def check_limits(hospital: Hospital, job: Document) -> None:
    """The agent can start `job`, but no other image, claim or Secret; others can start any Job."""
    hospital.wait_for_policies(job)
    for source in (
        {"persistentVolumeClaim": {"claimName": "pacs"}},
        {"secret": {"secretName": "a"}},
    ):
        changed = copy.deepcopy(job)
        changed["spec"]["template"]["spec"]["volumes"].append({"name": "more", **source})
        assert "spec.volumes: the allowlist" in try_job(hospital.agent, changed)
    assert try_job(hospital.owner, a_backup()) == ""
    assert try_job(hospital.owner.with_namespace("default"), a_backup()) == ""


# Kubernetes needs up to 30 s to notice each new CRD. For `.ci/run`, test_admission.py does by
# hand what the garbage collector and the namespace controller do here.
@for_release
def test_a_site_harms_no_other_jobs_and_keeps_its_limits_whatever_is_deleted(helm, tmp_path):
    audit = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]}
    with played.control_plane([], audit, tmp_path) as cluster:
        hospital = install_released(helm, cluster.kubeconfig, tmp_path)
        owner, kubectl = hospital.owner, hospital.kubectl
        allowlist_sync.update(owner)  # a new command line with the old chart
        assert read_images(hospital) == {NAME: PINNED, "bare.hospital-a": PINNED}
        job = hospital.make_job()
        hospital.upgrade()
        check_limits(hospital, job)

        hospital.run_helm("uninstall")
        assert try_job(owner.with_namespace("default"), a_backup()) == ""
        hospital.install()
        check_limits(hospital, job)

        # Deleting a consent voids its entry, and deleting the last one deletes the allowlist.
        owner.delete(owner.resource_path("federatedconsents", NAME))
        wait_for(lambda: "has no entry" in try_job(hospital.agent, job))
        owner.delete(owner.resource_path("federatedconsents", "bare.hospital-a"))
        wait_for(lambda: hospital.read_allowlist() is None)

        owner.delete("/api/v1/namespaces/fedtrain")
        wait_for(lambda: owner.read("/api/v1/namespaces/fedtrain") is None)
        assert kubectl.read("validatingadmissionpolicy", "fedtrain-fedtrain-agent-jobs")
        assert try_job(owner.with_namespace("default"), a_backup()) == ""

        hospital.install()
        hospital.write_consent()
        hospital.update_allowlist()
        job = hospital.make_job()
        check_limits(hospital, job)

        assert kubectl("delete", "crd", "federatedallowlists.fedtrain.dev")[0] == 0
        wait_for(lambda: try_job(hospital.agent, job))
        assert try_job(owner, a_backup()) == ""
        assert try_job(owner.with_namespace("default"), a_backup()) == ""
