"""A site's privacy ledger outlives its Helm release."""

from fedoperator.sites.agent.runner import workloads
from tests.support.chart.documents import only
from tests.support.chart.site_values import VALUES


def test_helm_keeps_the_claim_with_the_ledger(rendered):
    claim = only(rendered(VALUES), "PersistentVolumeClaim", workloads.CLAIM)
    assert claim["metadata"]["annotations"] == {"helm.sh/resource-policy": "keep"}
