"""Users copy imports from the manual and the examples, so those of every release still work."""

import importlib
import importlib.util
import re

import pytest

from tests.support.releases import RELEASES, search_release

IMPORT = r"from (fed(train|operator)[a-z0-9_.]*) import ([A-Za-z0-9_, ]*)"
# The first release kept the programs that wrote its reference among the pages.
SHOWN = ("README.md", "docs", "examples", ":!docs/generator")
MOVED_BEFORE_0_1_0 = {"fedtrain.layout", "fedtrain.modelfiles", "fedtrain.tensorfile"}
"""docs/releases/0.2.0.md says where they are."""


def is_importable(module: str, name: str) -> bool:
    """This does not load a submodule, because `fedtrain.hf` would take seconds."""
    found = importlib.import_module(module)
    if hasattr(found, "__path__") and importlib.util.find_spec(f"{module}.{name}"):
        return True
    return hasattr(found, name)


@pytest.mark.parametrize("number", RELEASES)
def test_every_import_that_a_release_showed_still_works(number: int) -> None:
    shown = set()
    for module, _, names in re.findall(IMPORT, search_release(RELEASES[number], IMPORT, *SHOWN)):
        assert names, f"cannot read the names that are imported from {module}"
        if module not in MOVED_BEFORE_0_1_0:
            shown |= {(module, name.split()[0]) for name in names.split(",")}
    assert ("fedtrain", "rounds") in shown
    assert [one for one in sorted(shown) if not is_importable(*one)] == []
