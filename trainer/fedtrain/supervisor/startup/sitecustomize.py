"""Hides the package `kernels` from a training script, unless USE_HUB_KERNELS is on.

Libraries use that package to download code from the Hub and run it, and some of them ignore the
variable. A script may import them before fedtrain, so the launcher puts this folder on its
PYTHONPATH, from which Python runs this file at its start. It may be another version of Python.
"""

from __future__ import annotations

import importlib.machinery
import importlib.util
import os
import sys

_PACKAGE = "kernels"
_ON = ("1", "ON", "YES", "TRUE")
"""The values that Transformers takes for true."""


def hide_package(folder: str) -> None:
    """Make imports overlook the package in `folder`, so that a script's own module of that name
    still works. The variable is read at each import, because a script may set it itself."""
    finder = sys.path_importer_cache[folder]
    assert finder is not None, "it has found the package"
    find_spec = finder.find_spec

    def find_allowed(name: str, target: None = None) -> importlib.machinery.ModuleSpec | None:
        if name == _PACKAGE and os.environ.get("USE_HUB_KERNELS", "").upper() not in _ON:
            return None
        return find_spec(name, target)

    finder.find_spec = find_allowed  # type: ignore[assignment, method-assign]


def is_installed_in(folder: str) -> bool:
    """Whether `folder` has the package, with the metadata by which Transformers knows it."""
    if importlib.machinery.PathFinder.find_spec(_PACKAGE, [folder]) is None:
        return False
    return any(name.startswith(f"{_PACKAGE}-") for name in os.listdir(folder))


def run_hidden_sitecustomize() -> None:
    """Run the module that Python would have run instead of this one, if there is one."""
    later = sys.path[sys.path.index(os.path.dirname(__file__)) + 1 :]
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", later)
    if spec is not None and spec.loader is not None:
        module = importlib.util.module_from_spec(spec)
        sys.modules["sitecustomize"] = module
        spec.loader.exec_module(module)


for entry in filter(os.path.isdir, sys.path):
    if is_installed_in(entry):
        hide_package(entry)
run_hidden_sitecustomize()
