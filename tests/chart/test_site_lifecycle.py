"""Upgrades, uninstalls and deletes a site, each time on an API server of its own: the chart of
0.1.0 has a policy that can refuse the Jobs of all namespaces."""

import base64
import copy
from pathlib import Path

import pytest

from devcluster import apiserver, binaries, played
from tests.support.chart.documents import Document
from tests.support.chart.installed_site import NAME, Hospital, a_backup, try_job, wait_for
from tests.support.kubectl import Kubectl
from tests.support.sites.offers import PINNED
from tests.support.tiers import for_release

pytestmark = pytest.mark.apiserver

RELEASED = Path(__file__).with_name("fedtrain-0.1.0.tgz")
"""The chart as it was released, from `helm package`."""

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


def upgrade_and_allow(hospital: Hospital) -> None:
    hospital.upgrade()
    wait_for(lambda: hospital.kubectl("get", "federatedallowlists")[0] == 0)
    hospital.update_allowlist()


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
def test_one_command_carries_the_consents_over_after_an_upgrade(helm, tmp_path):
    with apiserver.api_server() as kubeconfig:
        hospital = install_released(helm, kubeconfig, tmp_path)
        upgrade_and_allow(hospital)
        carried = hospital.read_allowlist()
        assert [entry["name"] for entry in carried["spec"]["consents"]] == ["bare.hospital-a", NAME]

        hospital.upgrade("--set=logLevel=DEBUG")
        assert hospital.read_allowlist() == carried, "only the owner writes it"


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


# Kubernetes needs up to 30 s to notice each new CRD. To be quicker, test_admission.py does by
# hand what the garbage collector and the namespace controller do here.
@for_release
def test_a_site_harms_no_other_jobs_and_keeps_its_limits_whatever_is_deleted(helm, tmp_path):
    audit = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]}
    with played.control_plane([], audit, tmp_path) as cluster:
        hospital = install_released(helm, cluster.kubeconfig, tmp_path)
        owner, kubectl = hospital.owner, hospital.kubectl
        job = hospital.make_job()
        upgrade_and_allow(hospital)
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
