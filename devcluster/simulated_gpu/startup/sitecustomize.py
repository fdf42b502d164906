"""Installs the simulated kernels as soon as a process has imported torch or bitsandbytes.

runtime.c puts this folder on the path of every Python process, so it holds no other module.
"""

import functools
import importlib.machinery
import importlib.util
import os
import sys
from collections.abc import Sequence
from types import ModuleType

HERE = os.path.dirname(os.path.abspath(__file__))


def execute(spec: importlib.machinery.ModuleSpec | None) -> ModuleType:
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@functools.cache
def load_kernels() -> ModuleType:
    """Load kernels.py by its path, because the process may not be able to import devcluster."""
    package = ModuleType("_simulated_gpu")
    package.__path__ = [os.path.dirname(HERE)]
    sys.modules[package.__name__] = package
    return importlib.import_module("_simulated_gpu.kernels")


class KernelInstaller:
    """An import hook that extends the import of each package that registers CUDA kernels."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if name not in ("torch", "bitsandbytes"):
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path)
        if spec is None or spec.loader is None:
            return spec
        execute_package = spec.loader.exec_module

        def execute_and_install(module: ModuleType) -> None:
            execute_package(module)
            load_kernels().install(name)

        spec.loader.exec_module = execute_and_install  # type: ignore[method-assign]
        return spec


def run_hidden_sitecustomize() -> None:
    """Run the module that Python would have run without the simulation, if there is one."""
    folders = [os.path.abspath(folder) for folder in sys.path]
    later = [folder for folder in folders[folders.index(HERE) :] if folder != HERE]
    if spec := importlib.machinery.PathFinder.find_spec("sitecustomize", later):
        execute(spec)


sys.meta_path.insert(0, KernelInstaller)
run_hidden_sitecustomize()
