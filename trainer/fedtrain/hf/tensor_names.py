"""Chooses the names under which Transformers saves a model whose weights were all trained.

A global model has the names that its tensors had in memory, but servers need those of the published
files. Saving undoes the conversions that loading has recorded, so this lists those that loading the
base model would have recorded.
"""

from collections.abc import Collection
from typing import Any

from transformers.conversion_mapping import get_model_conversion_mapping
from transformers.core_model_loading import PrefixChange, WeightRenaming, apply_renamings


def choose_conversions(model: Any, base_names: Collection[str]) -> list[Any] | None:
    """The conversions to undo, or None if Transformers' default for the architecture is right.

    Args:
        base_names: The tensors in the base model's files, or none if these are not at hand.
    """
    if getattr(model.config, "vision_config", None) is None:
        return None
    conversions = get_model_conversion_mapping(model, add_legacy=False)
    if not base_names:
        return [one for one in conversions if _is_published(one)]
    renamings = [one for one in conversions if isinstance(one, WeightRenaming)]
    for name in base_names:
        apply_renamings(name, renamings)
    return [one for one in conversions if one.was_used() or not isinstance(one, WeightRenaming)]


def _is_published(conversion: Any) -> bool:
    """Transformers restores no prefix by default, but published CLIP and SigLIP towers have one."""
    if not isinstance(conversion, PrefixChange):
        return True
    is_tower = (conversion.scope_prefix or "").endswith("vision_tower")
    return is_tower and conversion.prefix_to_remove == "vision_model"
