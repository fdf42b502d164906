"""At a site, only the owner gives pods a fast network, and only if the chart allows it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from fedoperator.api.consent_settings import SiteSettings
from fedoperator.kube import errors
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.chart_settings import ChartSettings
from fedoperator.sites.agent.consent.cluster_store import ClusterConsentStore
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.agent.runner.kube_jobs import JobHost
from fedoperator.sites.records.consent import allowlist, request_text
from fedoperator.sites.records.consent.blockers import list_lines
from fedoperator.sites.records.consent.coverage import Consent
from tests.support.resources.fast_network import FAST
from tests.support.sites.blocker_lines import list_uncovered, why_no_consent, why_not_ready
from tests.support.sites.offers import NOW, a_consent, an_offer

pytestmark = pytest.mark.promise

OWN = FAST | {"podLabels": {"ward": "oncology"}, "serviceAccountName": "scans"}

each_field = pytest.mark.parametrize("field", FAST)
each_owner_field = pytest.mark.parametrize("field", OWN)


def giving(**trainer) -> Consent:
    consent = a_consent()
    give = SiteSettings.model_validate({"trainer": trainer, "scratch": {"claimName": "scratch"}})
    return replace(consent, spec=consent.spec.replace(give=give))


def as_stored(consent: Consent) -> dict:
    return {**consent.to_object(), "metadata": {"name": consent.name, "uid": "1"}}


def list_unmet(folder, consent: Consent, listed: Consent, *, is_on: bool) -> list[str]:
    entries = allowlist.derive_entries([as_stored(listed)], NOW)
    namespace = SimpleNamespace(
        name="site",
        consents={consent.name: as_stored(consent)},
        allowlist=allowlist.make_allowlist(entries),
    )
    store = ClusterConsentStore(
        namespace, RunDir(folder), chart=ChartSettings(has_fast_networks=is_on)
    )
    decision = store.check(an_offer(), NOW, is_newest=False)
    assert not why_no_consent(decision)
    return list(why_not_ready(decision))


@each_owner_field
def test_a_coordinator_cannot_ask_for(field):
    offer = an_offer(**{field: OWN[field]})
    with pytest.raises(InvalidOffer, match="the site decides this"):
        Offer.from_document(offer.to_document())
    assert "a consent cannot allow this field" in list_uncovered(giving(**FAST), offer, NOW)[0]


@each_field
def test_a_task_waits_until_the_chart_and_the_allowlist_have(field, tmp_path):
    consent = giving(**{field: FAST[field]})
    assert list_unmet(tmp_path, consent, consent, is_on=True) == []
    (message,) = list_unmet(tmp_path, consent, consent, is_on=False)
    assert "site.fastNetworks" in message
    _, remedy = list_unmet(tmp_path, consent, giving(), is_on=True)
    assert "fedtrain allowlist -n site" in remedy


@each_field
def test_without_the_charts_value_not_even_a_trial_starts_with(tmp_path, field):
    folder = RunDir(tmp_path)
    folder.create_subfolders()
    namespace = SimpleNamespace(name="site", cluster=None)
    runner = JobHost(namespace, "hospital-a", ChartSettings(), folder)
    with pytest.raises(errors.RequestRejected, match=r"site\.fastNetworks"):
        runner.start(replace(an_offer(), trial_seconds=60), giving(**{field: FAST[field]}))


@each_owner_field
def test_a_site_without_kubernetes_refuses(field, tmp_path):
    store = FileConsentStore(tmp_path / "consents")
    (message,) = list_lines(store.check_site(an_offer(), giving(**{field: OWN[field]}).spec.give))
    assert "need Kubernetes" in message


@pytest.mark.parametrize("is_trial", [False, True])
def test_the_question_shows_what_the_pods_get(is_trial):
    consent = giving(**OWN)
    lines = request_text.describe_request(consent, consent.spec, on_cluster=True, is_trial=is_trial)
    text = "\n".join(lines)
    assert all(word in text for word in ("infiniband", "rdma", "IPC_LOCK", "NetworkPolicies"))
    assert all(word in text for word in ("ward=oncology", "ServiceAccount scans"))


def test_only_the_owner_learns_which_label_the_chart_does_not_list(tmp_path):
    consent = giving(podLabels=OWN["podLabels"])
    sent, kept = list_unmet(tmp_path, consent, consent, is_on=True)
    assert "oncology" not in sent
    assert "podLabels: ward=oncology is not allowed" in kept


@pytest.mark.parametrize(("gpus", "waits"), [(3, True), (4, False)])
def test_a_task_waits_until_the_owner_gives_each_rank_a_device(tmp_path, gpus, waits):
    consent = giving(resources={"limits": {"nvidia.com/gpu": gpus}})
    lines = list_unmet(tmp_path, consent, consent, is_on=False)
    assert ["spec.give.trainer.resources" in line for line in lines] == [True] * waits
