"""`site.resident` admits resident pods, and lets only them reach only the agent's hub."""

import uuid

import pytest

from fedoperator.resources.labels import RESIDENT_LABEL, SITE_LABEL
from fedoperator.sites.agent.ledger import resident_folders
from fedoperator.sites.agent.network import probe
from fedoperator.sites.agent.runner.workloads import Residence
from fedtrain.contract import HUB_PORT
from tests.support.chart.documents import only
from tests.support.chart.installed_site import Hospital, try_job, wait_for
from tests.support.chart.site_values import VALUES
from tests.support.resources.network_policies import Pod, may_connect
from tests.support.sites.offers import an_offer

HOME = "fedtrain-system"
ON = {**VALUES, "site.resident": "10m"}


@pytest.mark.promise
@pytest.mark.parametrize("values", [VALUES, ON, ON | {"site.dns": False}])
def test_only_the_sites_resident_pods_reach_the_hub_and_only_with_the_value(rendered, values):
    documents, is_on = rendered(values), "site.resident" in values
    policies = [one for one in documents if one["kind"] == "NetworkPolicy"]
    template = only(documents, "Deployment", "fedtrain-agent")["spec"]["template"]
    assert ("--resident=10m" in template["spec"]["containers"][0]["args"]) == is_on
    agent, labels = Pod(HOME, template["metadata"]["labels"]), {SITE_LABEL: "hospital-a"}
    resident = Pod(HOME, labels | {RESIDENT_LABEL: "true"})
    assert may_connect(policies, resident, agent, HUB_PORT) == is_on
    for port in (probe.CONTROL_PORT, probe.FORBIDDEN_PORT, 443):
        assert not may_connect(policies, resident, agent, port)
    for target in (Pod(HOME, {"app": "web"}), Pod("other", agent.labels), Pod("", None)):
        assert not may_connect(policies, resident, target, HUB_PORT)
    callers = Pod(HOME, labels), Pod(HOME, {RESIDENT_LABEL: "true"}), Pod("other", resident.labels)
    for caller in callers:
        assert not may_connect(policies, caller, agent, HUB_PORT)


def test_the_agent_gains_no_permission(rendered):
    roles = (only(rendered(values), "Role", "fedtrain-agent") for values in (VALUES, ON))
    assert next(roles) == next(roles)


@pytest.mark.apiserver
def test_the_api_server_admits_resident_pods_only_with_the_value(kubectl, helm, tmp_path):
    hospital = Hospital(kubectl, helm, f"site-{uuid.uuid4().hex[:8]}", tmp_path)
    hospital.install("--set=crds.enabled=false")
    try:
        hospital.write_consent()
        hospital.update_allowlist()
        hospital.wait_for_policies(hospital.make_job())
        folder = resident_folders.choose_name(tmp_path, an_offer().id)
        job = hospital.make_job(residence=Residence(hub=("10.0.0.7", HUB_PORT), ledger=folder))
        assert "metadata.labels" in try_job(hospital.agent, job)

        hospital.upgrade("--set=site.resident=10m")
        wait_for(lambda: try_job(hospital.agent, job) == "")
        check = hospital.make_probe()
        assert try_job(hospital.agent, check) == ""
        check["spec"]["template"]["metadata"]["labels"][RESIDENT_LABEL] = "true"
        assert "the network check may only" in try_job(hospital.agent, check)
    finally:
        hospital.run_helm("uninstall")
