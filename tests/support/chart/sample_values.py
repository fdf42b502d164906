"""Makes test values for the chart from values.yaml, so that the tests cover every field."""

import copy
from collections.abc import Iterator
from typing import Any

import yaml

from tests.support.chart.documents import CHART

Path = tuple[str, ...]
Values = dict[str, Any]

DEFAULTS: Values = yaml.safe_load((CHART / "values.yaml").read_text())

OTHERWISE: dict[str, Any] = {
    "image.repository": "registry.example.com/ours/controller",
    "image.tag": "7",
    "image.digest": f"sha256:{'a' * 64}",
    "image.pullPolicy": "Always",
    "imagePullSecrets": [{"name": "pull"}],
    "trainingPods.recipesImage": "registry.example.com/ours/recipes:7",
    "trainingPods.imagePullSecrets": [{"name": "trainers"}],
    "trainingPods.nodeSelector": {"pool": "training"},
    "trainingPods.tolerations": [{"key": "training", "operator": "Exists"}],
    "trainingPods.labels": {"example.com/cost-center": "research"},
    "trainingPods.annotations": {"example.com/note": 'costs "$(HOME)" or $$'},
    "trainingPods.securityAssignedBy": "Platform",
    "trainingPods.supplementalGroups": [5000, 1000740001],
    "trainingPods.fetchEgress": [{"cidr": "192.0.2.0/24", "ports": [8443]}],
    "trainingPods.recipeRequests": {"cpu": 1, "memory": "4Gi"},
    "trainingPods.aggregationResources.requests": {"cpu": 1, "memory": "1Gi"},
    "trainingPods.aggregationResources.limits": {"cpu": 2, "memory": "2Gi"},
    "trainingPods.copiedLabels": ["team"],
    "trainingPods.sharedMemoryPerGpu": "2Gi",
    "trainingPods.allowed.labels": ["team"],
    "trainingPods.allowed.annotations": ["gke-gcsfuse/volumes=true"],
    "trainingPods.allowed.serviceAccounts": ["north"],
    "nameOverride": "federated",
    "fullnameOverride": "ours",
    "watch.namespace": "hospitals",
    "rbac.userGroups": ["researchers"],
    "serviceAccount.name": "theirs",
    "serviceAccount.annotations": {"example.com/role": "operator"},
    "replicas": 2,
    "workers": 9,
    "logLevel": "DEBUG",
    "jobRetention": "24h",
    "networkPolicy.apiServer.cidrs": ["192.0.2.1/32", "2001:db8::1/128"],
    "networkPolicy.apiServer.ports": [16443],
    "networkPolicy.gateway.cidrs": ["198.51.100.0/24"],
    "networkPolicy.gateway.ports": [8443],
    "networkPolicy.mlflow.cidrs": ["203.0.113.0/24"],
    "networkPolicy.mlflow.ports": [5000],
    "test.resources.requests": {"cpu": "20m", "memory": "48Mi"},
    "test.resources.limits": {"cpu": "200m", "memory": "96Mi"},
    "resources.requests": {"cpu": 1, "memory": "1Gi"},
    "resources.limits": {"cpu": "2", "memory": "2Gi"},
    "terminationGracePeriodSeconds": 7,
    "podAnnotations": {"example.com/a": "b"},
    "podLabels": {"team": "a"},
    "nodeSelector": {"kind": "infra"},
    "tolerations": [{"key": "infra", "operator": "Exists", "effect": "NoSchedule"}],
    "affinity": {"nodeAffinity": {}, "podAffinity": {}, "podAntiAffinity": {}},
    "topologySpreadConstraints": [
        {
            "maxSkew": 1,
            "topologyKey": "zone",
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": {"team": "a"}},
        }
    ],
    "priorityClassName": "high",
    "metrics.port": 9999,
    "metrics.service.annotations": {"example.com/scraped": "yes"},
    "metrics.serviceMonitor.labels": {"release": "prometheus"},
    "metrics.serviceMonitor.interval": "1m",
    "metrics.podMonitor.labels": {"release": "prometheus"},
    "metrics.podMonitor.interval": "2m",
    "metrics.prometheusRule.runbookUrl": "https://example.com/monitoring",
    "metrics.prometheusRule.labels": {"release": "prometheus"},
    "tracking.image.repository": "registry.example.com/ours/tracker",
    "tracking.image.tag": "8",
    "tracking.image.digest": f"sha256:{'b' * 64}",
    "tracking.image.pullPolicy": "Always",
    "tracking.mlflow.uri": "https://mlflow.example.com",
    "tracking.mlflow.secretName": "mlflow",
    "tracking.tensorboard.claimName": "events",
    "tracking.fsGroup": 5000,
    "tracking.resources.requests": {"cpu": 1, "memory": "1Gi"},
    "tracking.resources.limits": {"memory": "2Gi"},
    "gateway.host": "fed.example.org",
    "gateway.service.annotations": {"example.com/backend": "slow"},
    "gateway.httpRoute.parentRefs": [
        {"name": "public", "namespace": "infra", "sectionName": "tls"}
    ],
    "gateway.httpRoute.timeout": "1h30m",
    "gateway.httpRoute.annotations": {"example.com/dns": "public"},
    "gateway.ingress.className": "internal",
    "gateway.ingress.tls.secretName": "fed-tls",
    "gateway.ingress.annotations": {"example.com/bodies": "large"},
    "gateway.exchange.size": "500Gi",
    "gateway.exchange.storageClassName": "nfs",
    "gateway.exchange.accessMode": "ReadWriteOnce",
    "gateway.nodeSelector": {"pool": "training"},
    "gateway.tolerations": [{"key": "training", "operator": "Exists"}],
    "gateway.affinity": {"nodeAffinity": {}},
    "gateway.fsGroup": 5000,
    "gateway.resources.requests": {"cpu": 1, "memory": "1Gi"},
    "gateway.resources.limits": {"memory": "2Gi"},
    "site.name": "hospital-a",
    "site.gateway": "https://fed.example.org",
    "site.proxy": "http://proxy:3128",
    "site.caFile": "-----BEGIN CERTIFICATE-----\n",
    "site.secretName": "ours",
    "site.exchange.size": "200Gi",
    "site.exchange.storageClassName": "nfs",
    "site.exchange.accessMode": "ReadWriteOnce",
    "site.nameServers": ["10.96.0.10", "fd00:10:96::a"],
    "site.fsGroup": 5000,
    "site.resident": "10m",
    "site.resources.requests": {"cpu": 1, "memory": "1Gi"},
    "site.resources.limits": {"memory": "2Gi"},
    "dashboard.labels": {"grafana": "here"},
    "dashboard.annotations": {"folder": "ours"},
}
"""For every field of values.yaml that is no boolean, a value that differs from the default."""


def leaves(values: Values = DEFAULTS, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """All fields of the chart's values, as (path, value).

    A mapping whose keys the user chooses, such as labels, counts as one field.
    """
    for name, value in values.items():
        here = (*path, name)
        if isinstance(value, dict) and value and ".".join(here) not in OTHERWISE:
            yield from leaves(value, here)
        else:
            yield here, value


def objects(values: Values = DEFAULTS, path: Path = ()) -> Iterator[Path]:
    """The paths of all mappings with fixed fields in the chart's values, outer mappings first."""
    yield path
    for name, value in values.items():
        here = (*path, name)
        if isinstance(value, dict) and value and ".".join(here) not in OTHERWISE:
            yield from objects(value, here)


def put(values: Values, path: Path, value: Any) -> Values:
    """A copy of `values` in which the field at `path` has the value `value`."""
    changed = copy.deepcopy(values)
    place = changed
    for name in path[:-1]:
        place = place.setdefault(name, {})
    place[path[-1]] = value
    return changed


def put_all(values: Values, **given: Any) -> Values:
    """A copy of `values` with all given fields; __ in the name of a field stands for a dot."""
    for name, value in given.items():
        values = put(values, tuple(name.split("__")), value)
    return values


def _all(switched: bool) -> Values:
    values: Values = {}
    for path, default in leaves():
        value = switched if isinstance(default, bool) else OTHERWISE.get(".".join(path), default)
        values = put(values, path, value)
    return values


EVERYTHING = put_all(
    _all(True),
    openshift=False,
    watch__clusterWide=False,
    metrics__podMonitor__enabled=False,
    site__name="",
)
"""As many of the chart's settings as work together, with no value at its default."""

OTHER_HALF = put_all(
    EVERYTHING,
    openshift=True,
    watch__clusterWide=True,
    watch__namespace="",
    metrics__serviceMonitor__enabled=False,
    metrics__podMonitor__enabled=True,
)
"""The settings in EVERYTHING, but with the other choice wherever two settings exclude each other.
"""

SITE = put_all(
    EVERYTHING,
    site__name="hospital-a",
    site__secretName="",
    gateway__host="",
    tracking__enabled=False,
)
"""As many of the chart's settings for a site as work together."""

NOTHING = put_all(_all(False), site__name="")

CASES: dict[str, Values] = {
    "default": {},
    "everything": EVERYTHING,
    "the other half": OTHER_HALF,
    "nothing": NOTHING,
    "all namespaces, as they are": put_all({}, watch__clusterWide=True),
    "monitors, as they are": put_all(
        {}, metrics__serviceMonitor__enabled=True, metrics__prometheusRule__enabled=True
    ),
    "pods' monitor, as it is": put_all({}, metrics__podMonitor__enabled=True),
    "a tracker of MLflow alone": put_all(
        {}, tracking__enabled=True, tracking__mlflow__uri="https://mlflow.example.com"
    ),
    "a tracker whose rights somebody else grants": put_all(
        {},
        rbac__create=False,
        tracking__enabled=True,
        tracking__mlflow__uri="https://mlflow.example.com",
    ),
    "a tracker whose group the cluster chooses": put_all(
        {},
        tracking__enabled=True,
        tracking__tensorboard__claimName="events",
        tracking__fsGroup=None,
    ),
    "a tracker of TensorBoard alone": put_all(
        {},
        tracking__enabled=True,
        tracking__tensorboard__claimName="events",
        networkPolicy__enabled=True,
    ),
    "a gateway with a claim and a monitor": put_all(
        {},
        gateway__host="fed.example.org",
        gateway__exchange__size="500Gi",
        metrics__podMonitor__enabled=True,
    ),
    "a gateway without anything that can be left out": put_all(
        {},
        rbac__create=False,
        gateway__host="fed.example.org",
        gateway__fsGroup=None,
        gateway__ingress__annotations=None,
    ),
    "a gateway with only a bare HTTPRoute": put_all(
        {},
        gateway__host="fed.example.org",
        gateway__ingress__enabled=False,
        gateway__httpRoute={"enabled": True, "parentRefs": [{"name": "public"}], "timeout": ""},
    ),
    "a site": SITE,
    "a site without anything that can be left out": put_all(
        {},
        rbac__create=False,
        site__name="hospital-a",
        site__gateway="https://fed.example.org",
        site__secretName="ours",
        site__fsGroup=None,
        site__dns=False,
        crds__keep=False,
    ),
    "a site without a private CA": put_all(
        {},
        site__name="hospital-a",
        site__gateway="https://fed.example.org",
        site__exchange__size="1Gi",
    ),
    "a site whose claim's group the cluster chooses": put_all(
        {},
        site__name="hospital-a",
        site__gateway="https://fed.example.org",
        site__exchange__size="1Gi",
        site__fsGroup=None,
    ),
    "an open policy": put_all({}, networkPolicy__enabled=True),
    "a dashboard that nobody looks for": put_all(
        {}, dashboard__labels=None, dashboard__annotations=None
    ),
    "definitions that go": put_all({}, crds__keep=False),
}
