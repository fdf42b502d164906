"""Derives the manifest of a training that continues from another one's model.

`init --from` and `site invite --from` both begin here, and then add their own data and members.
"""

import copy
from collections.abc import Mapping
from typing import Any

from fedoperator.api.base import count_up
from fedoperator.api.validation.shared_noise import LOCAL_SETTINGS
from fedtrain.contract import DEFAULT_RANK

Spec = dict[str, Any]


def derive(earlier: Mapping[str, Any], start: str) -> dict[str, Any]:
    """A copy of the manifest `earlier` with `start` as model.from, and a name such as tickets-2."""
    training = copy.deepcopy(dict(earlier))
    metadata, spec = training["metadata"], training["spec"]
    metadata["name"] = count_up(metadata.get("name", "training"))
    model = spec.get("model") or {}
    kept = {key: value for key, value in model.items() if key not in ("claimName", "path")}
    spec["model"] = kept | {"from": start}
    spec.pop("suspend", None)
    _drop_alone(spec)
    return training


def _drop_alone(spec: Spec) -> None:
    """Alone would start from the shared model, and so would not show how a participant does without
    the federation."""
    baselines = (spec.get("evaluation") or {}).get("baselines") or []
    if "Alone" not in baselines:
        return
    baselines.remove("Alone")
    shares_noise = (spec.get("privacy") or {}).get("noise") == "Shared"
    fine_tunes = (spec.get("personalization") or {}).get("fineTune") is not None
    if shares_noise and not fine_tunes and spec.get("recipe"):  # No task takes local steps now.
        for name in LOCAL_SETTINGS:
            spec["recipe"].pop(name, None)


def is_continued(spec: Spec) -> bool:
    """Whether the training starts from an earlier model, whose tensors it must keep."""
    return bool((spec.get("model") or {}).get("from"))


def leave_product(spec: Spec) -> None:
    """Change the adapter aggregation Product to Factors, which trains the same weights."""
    adapters = spec.get("adapters") or {}
    if adapters.get("aggregation") != "Product":
        return
    adapters["aggregation"] = "Factors"
    if is_continued(spec) and spec.get("recipe"):
        # The earlier model's B includes α/r, so any other α would scale it a second time.
        spec["recipe"]["loraAlpha"] = adapters.get("rank") or DEFAULT_RANK
