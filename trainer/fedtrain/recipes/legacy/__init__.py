"""The behavior of earlier versions, with which the trainings that they began continue.

A training keeps the `READING` of its initial model, so that an upgrade changes neither its records
nor its digests. Each module here subclasses today's parts as one release had them, and builds on
the release after it. Nothing else imports this package, except `script` for such a
training; a contract in pyproject.toml checks that.

To change how today's recipes read, order, batch or answer records, raise `READING` in
`contract/history.py` once for the next release, and keep the present behavior in a new module that
`_RELEASES` lists. Raise `Recipe.lowest_reading` too, but only for the recipes and settings whose
tokens or base weights change, because it locks older trainers out.
"""

from typing import Any

from fedtrain.errors import ContractError
from fedtrain.recipes.legacy import v0_3, v0_4, v0_5, v0_6, v0_7, v0_8
from fedtrain.recipes.training.recipe import Recipe

_RELEASES = {6: v0_8, 5: v0_7, 4: v0_6, 3: v0_5, 2: v0_4, 1: v0_3}
"""By their `READING`, the newest first."""
_FIRST_WITH_IMAGES = 4


def restore_behavior(kind: type[Recipe[Any]], reading: int) -> type[Recipe[Any]]:
    """A subclass of the recipe with the parts of the release that wrote `reading`."""
    if kind.reader_class.image_roles and reading < _FIRST_WITH_IMAGES:
        problem = "the initial model was made by a version before 0.6.0, which reads no images"
        raise ContractError("BadRecipe", f"recipe.images: {problem}; upgrade the coordinator")
    recipe, parts = kind.reader_class.settings_class.recipe, dict[str, Any]()
    for number, release in _RELEASES.items():
        if reading <= number:
            parts |= release.COMMON_PARTS | release.PARTS.get(recipe, {})
    if kind.reader_class.image_roles and reading == _FIRST_WITH_IMAGES:
        from fedtrain.recipes.legacy.v0_6_images import Images06

        parts["reader_class"] = Images06
    return type(kind.__name__, (kind,), parts)
