"""Tests which claim of an earlier training a new one may reuse, and the remedies for others."""

import pytest

from fedoperator.resources import claims


def a_claim(size="2Gi", mode="ReadWriteOnce", **spec):
    spec |= {"accessModes": [mode], "resources": {"requests": {"storage": size}}}
    return {"metadata": {"name": "digits-exchange", "namespace": "ns"}, "spec": spec}


@pytest.mark.parametrize(
    "existing",
    [
        a_claim("2048Mi", storageClassName="default"),
        a_claim("5Gi"),
        a_claim(mode="ReadWriteMany", volumeName="pv"),
    ],
)
def test_a_claim_that_offers_at_least_as_much_is_reused(existing):
    assert claims.compare(existing, a_claim()) is None


@pytest.mark.parametrize(
    ("wanted", "difference", "can_grow"),
    [
        (a_claim("50Gi"), "size 2Gi instead of 50Gi", True),
        (a_claim("50Gi", storageClassName="nfs"), "class disk instead of nfs", False),
        (a_claim(mode="ReadWriteMany"), "ReadWriteOnce instead of ReadWriteMany", False),
    ],
)
def test_a_bound_claim_that_differs_is_never_called_empty(wanted, difference, can_grow):
    message = claims.compare(a_claim(storageClassName="disk", volumeName="pv"), wanted).message
    assert difference in message
    assert "exchange.claimName: digits-exchange" in message
    assert "empty" not in message
    assert ("kubectl patch" in message) is can_grow


def test_the_remedy_for_a_claim_of_an_upload_names_the_manifests_field():
    claim = a_claim(mode="ReadWriteMany", storageClassName="disk")
    claim["metadata"] |= {"name": "north", "annotations": {claims.UPLOAD_ANNOTATION: "true"}}
    message = claims.explain_unbound(claim, "one node only").message
    assert "exchange.accessModes" in message
    assert "kubectl delete" not in message


@pytest.mark.parametrize(
    ("mode", "value"),
    [("ReadWriteMany", "accessMode to ReadWriteOnce"), ("ReadWriteOnce", "storageClassName")],
)
def test_the_remedy_for_the_gateways_claim_names_the_charts_value(mode, value):
    claim = a_claim(mode=mode, storageClassName="disk")
    claim["metadata"]["name"] = "fedtrain-sites"
    assert "helm" not in claims.explain_unbound(claim, "refused").message, "it was made by hand"
    claim["metadata"]["labels"] = {"app.kubernetes.io/managed-by": "Helm"}
    message = claims.explain_unbound(claim, "refused").message
    assert f"gateway.exchange.{value}" in message
    assert message.index("kubectl delete pvc/fedtrain-sites") < message.index("helm upgrade")
