"""What a request for a trial admits on a cluster."""

import json
import uuid
from datetime import timedelta

import pytest

from fedoperator.api import API_VERSION
from fedoperator.api.consent import KIND, PLURAL
from fedoperator.sites.agent.check.stand_in import StandIn
from fedoperator.sites.records.consent import allowlist
from fedoperator.sites.records.consent.coverage import build_request
from fedtrain.contract import LEDGER_ENV, Role
from tests.support.chart.installed_site import GIVE, NAME, Hospital, try_job, wait_for
from tests.support.sites.offers import NOW, PINNED, an_offer

OTHER = f"registry.example.com/other@sha256:{'5' * 64}"
ALLOW = build_request(an_offer()).to_dict()


def derive(spec, now=NOW):
    metadata = {"name": NAME, "uid": "1"}
    document = {"apiVersion": API_VERSION, "kind": KIND, "metadata": metadata, "spec": spec}
    return [
        (entry.image, entry.read_only_claims, entry.writable_claims)
        for entry in allowlist.derive_entries([document], now)
    ]


def test_a_trial_admits_its_own_image_and_data_until_it_expires_and_no_scratch():
    give = {"data": {"claimName": "new"}, "scratch": {"claimName": "state"}}
    until = (NOW + timedelta(hours=1)).isoformat()
    check = {"id": "a", "allow": ALLOW | {"until": until}, "give": give}
    assert derive({"check": check}) == [(PINNED, ["new"], [])]
    assert derive({"check": check}, NOW + timedelta(hours=1)) == []
    allowed = {"allow": ALLOW, "give": give | {"data": {"claimName": "old"}}}
    assert derive(allowed | {"check": check}) == [(PINNED, ["old", "new"], ["state"])]
    other = check | {"allow": ALLOW | {"image": OTHER}}
    assert derive(allowed | {"check": other}) == [(OTHER, ["new"], [])]


@pytest.mark.apiserver
def test_the_charts_policies_admit_a_trials_jobs_only_during_the_check(kubectl, helm, tmp_path):
    hospital = Hospital(kubectl, helm, f"site-{uuid.uuid4().hex[:8]}", tmp_path)
    hospital.install("--set=crds.enabled=false")
    spec = {"give": GIVE, "check": {"id": "a", "allow": ALLOW, "give": GIVE}}
    document = {"apiVersion": API_VERSION, "kind": KIND, "metadata": {"name": NAME}, "spec": spec}
    owner = hospital.owner
    owner.post(owner.resource_path(PLURAL), document)
    hospital.update_allowlist()
    stand_in = StandIn(uid=str(uuid.uuid4()), seconds=600)
    task = stand_in.make_task(an_offer(), Role.TRAIN, an_offer().task.model, signs=False)
    job = hospital.make_job(task)
    hospital.wait_for_policies(job)
    assert try_job(hospital.agent, hospital.make_job(stand_in.make_init(an_offer()))) == ""
    assert "does not have this claim" in try_job(hospital.agent, hospital.make_job())
    assert job["spec"]["activeDeadlineSeconds"] < 3600
    pod = job["spec"]["template"]["spec"]
    assert {"name": "scratch", "emptyDir": {}} in pod["volumes"]
    assert LEDGER_ENV not in json.dumps(pod)
    assert "/fedtrain/ledger" not in json.dumps(pod)

    owner.merge_patch(owner.resource_path(PLURAL, NAME), {"spec": {"check": None}})
    hospital.update_allowlist()
    wait_for(lambda: "has no entry" in try_job(hospital.agent, job))
    hospital.run_helm("uninstall")
