"""The labels, annotations and ServiceAccount that a participant may add to its pods."""

import re
from collections.abc import Iterable, Iterator
from typing import Annotated

from pydantic import Field

from fedoperator.api.base import Model
from fedoperator.api.field_types import ObjectName

WORD = "[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"
_DNS_LABEL = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
KEY = re.compile(rf"((?=.{{1,253}}/){_DNS_LABEL}(\.{_DNS_LABEL})*/)?{WORD}")

RESERVED_KEYS = (
    r"^((fedtrain\.dev|batch\.kubernetes\.io|kueue\.x-k8s\.io"
    r"|container\.apparmor\.security\.beta\.kubernetes\.io)/.*"
    r"|app\.kubernetes\.io/(managed-by|component)|job-name|controller-uid)$"
)
"""Keys with which a pod could pass for another one, mislead the Job controller or Kueue, or turn
off AppArmor. Neither a training nor the chart may set them."""

LabelValue = Annotated[
    str,
    Field(
        pattern=f"^({WORD})?$",
        max_length=63,
        title="value of a label",
        json_schema_extra={"example": "team-a"},
    ),
]
PodLabels = Annotated[dict[str, LabelValue], Field(max_length=32)]
PodAnnotations = Annotated[dict[str, Annotated[str, Field(max_length=4096)]], Field(max_length=32)]


class PodIdentity(Model):
    """What NetworkPolicies and clouds recognize a participant's pods by."""

    pod_labels: PodLabels | None = None
    """Further labels of the pods. The chart's trainingPods.allowed.labels must list them, because
    labels select NetworkPolicies."""

    service_account_name: ObjectName | None = None
    """ServiceAccount of the pods, for a cloud's workload identity. The chart's
    trainingPods.allowed.serviceAccounts must list it. No API token is mounted."""


def check_keys(given: Iterable[str] | None) -> Iterator[str]:
    """A message for each key of labels or annotations that is malformed or reserved."""
    for key in given or ():
        if not KEY.fullmatch(key):
            yield f"{key[:320]!r} is not a valid key; write one like example.com/team"
        elif re.fullmatch(RESERVED_KEYS, key):
            yield f"{key} is reserved for fedtrain and Kubernetes; remove it"
