"""Tests the ways in which the chart exposes the gateway: HTTPRoute, Ingress and Service."""

import shutil
import tarfile
from pathlib import Path

import pytest

from fedoperator.protocol.chunks import MAX_CHUNK_BYTES
from tests.support.chart.documents import CHART, HelmError, loaded, only

NAME = "fedtrain-gateway"
HOST = {"gateway.host": "fed.example.org"}
PARENT = {"name": "public", "namespace": "infra", "sectionName": "https"}
ROUTE = HOST | {"gateway.httpRoute.enabled": True, "gateway.httpRoute.parentRefs": [PARENT]}


def routes(documents) -> list[str]:
    return [d["kind"] for d in documents if d["kind"] in ("Ingress", "HTTPRoute")]


def test_the_httproute_leads_sites_to_their_port_and_allows_slow_chunks(rendered):
    documents = rendered(ROUTE | {"gateway.ingress.enabled": False})
    assert routes(documents) == ["HTTPRoute"]
    spec = only(documents, "HTTPRoute", NAME)["spec"]
    assert (spec["parentRefs"], spec["hostnames"]) == ([PARENT], ["fed.example.org"])
    (rule,) = spec["rules"]
    assert rule["matches"] == [{"path": {"type": "PathPrefix", "value": "/v1"}}]
    ports = {one["name"]: one["port"] for one in only(documents, "Service", NAME)["spec"]["ports"]}
    assert rule["backendRefs"] == [{"name": NAME, "port": ports["sites"]}]
    seconds = 60 * int(rule["timeouts"]["request"].removesuffix("m"))
    assert seconds > 8 * MAX_CHUNK_BYTES / 500_000, "the largest chunk at 0.5 Mbit/s"


def test_an_httproute_without_a_parent_is_refused(rendered):
    with pytest.raises(HelmError, match=r"gateway\.httpRoute\.parentRefs is empty"):
        rendered(HOST | {"gateway.httpRoute.enabled": True})


def test_the_service_has_your_annotations(rendered):
    given = {"cloud.google.com/backend-config": '{"default": "fedtrain"}'}
    service = only(rendered(HOST | {"gateway.service.annotations": given}), "Service", NAME)
    assert service["metadata"]["annotations"] == given


@pytest.mark.thorough
@pytest.mark.stored
def test_the_values_of_the_released_chart_keep_the_ingress(helm, tmp_path):
    """`helm upgrade --reuse-values` renders the new templates with the old defaults."""
    with tarfile.open(Path(__file__).with_name("fedtrain-0.1.0.tgz")) as released:
        defaults = released.extractfile("fedtrain/values.yaml").read()
    chart = shutil.copytree(CHART, tmp_path / "new")
    (chart / "values.yaml").write_bytes(defaults)
    words = ("template", "fedtrain", chart, "--set=gateway.host=fed.example.org")
    assert routes(loaded(helm(*words))) == ["Ingress"]
    more = "--set=gateway.httpRoute.enabled=true,gateway.httpRoute.parentRefs[0].name=public"
    (rule,) = only(loaded(helm(*words, more)), "HTTPRoute", NAME)["spec"]["rules"]
    assert rule["timeouts"] == {"request": "10m"}
