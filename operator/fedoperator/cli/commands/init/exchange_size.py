"""Sizes the exchange volume as `fedtrain plan` would advise.

`fedtrain apply` makes each scratch claim as large, so those have room for the base model too.
"""

from collections.abc import Mapping
from typing import Any

from fedoperator.api.field_types import parse_quantity
from fedoperator.cli.commands.init import run_settings
from fedoperator.cli.commands.plan import model_size
from fedoperator.client import manifest
from fedoperator.forecast import estimate, site_costs
from fedoperator.forecast.model_shape import UnknownModelError, read_shape

USUAL = "10Gi"


def choose(document: dict[str, Any], config: Mapping[str, Any]) -> str:
    """The manifest's exchange.size, or more if the base model with this config.json needs that."""
    written: str = document["spec"]["exchange"]["size"]
    peak = _estimate_peak(document, config)
    if peak is None:
        return written
    return max(written, estimate.advise_volume_size(peak), key=parse_quantity)


def _estimate_peak(document: dict[str, Any], config: Mapping[str, Any]) -> int | None:
    """The most bytes on the volume, or None if `fedtrain plan` would not know them either."""
    try:
        shape = read_shape(config)
    except UnknownModelError:
        return None
    if manifest.find_problems(document):  # They are reported before anything is written.
        return None
    spec = run_settings.parse_spec(document)
    if (model := model_size.derive(spec, shape)) is None:
        return None
    needs = estimate.build_forecast(spec, document["metadata"]["name"], model)
    if spec.model.hub and (base := site_costs.estimate_site(spec, model, shape, None).base):
        needs = estimate.add_fetched_base(needs, base)
    return needs.peak
