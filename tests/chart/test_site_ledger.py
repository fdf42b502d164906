"""A site's privacy ledger and audit log outlive its Helm release."""

import json

import pytest

from fedoperator.client.volumes import saved_settings
from fedoperator.sites.records import storage
from tests.support.chart.documents import only
from tests.support.chart.site_values import VALUES

pytestmark = pytest.mark.promise


def test_helm_keeps_the_claim_with_the_ledger(rendered):
    claim = only(rendered(VALUES), "PersistentVolumeClaim", storage.CLAIM)
    assert claim["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


def test_the_claim_says_how_to_read_it_without_the_agent(rendered):
    documents = rendered({**VALUES, "imagePullSecrets": [{"name": "pull"}]})
    annotations = only(documents, "PersistentVolumeClaim", storage.CLAIM)["metadata"]["annotations"]
    settings = json.loads(annotations[saved_settings.ANNOTATION])
    pod = only(documents, "Deployment", "fedtrain-agent")["spec"]["template"]["spec"]
    (reader,) = settings["containers"]
    assert (reader["name"], reader["image"]) == ("agent", pod["containers"][0]["image"])
    assert settings["imagePullSecrets"] == pod["imagePullSecrets"]
    assert settings["securityContext"]["fsGroup"] == pod["securityContext"]["fsGroup"]
