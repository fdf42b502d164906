"""What a server imports for each kind of program, and how a fork then runs it."""

import functools
import importlib
import runpy
import sys
from collections.abc import Callable, Sequence

from fedtrain.common.short_process import UNUSED, UNUSED_FOR_TEXT, freeze_imports, import_quickly
from fedtrain.contract import RECIPE_OPTIONS
from fedtrain.fork_server.script import Script


def is_script(program: str) -> bool:
    return program.endswith(".py")


def load(program: str, details: Sequence[str]) -> Callable[[], object]:
    """Import what a script's path or one of fedtrain's modules needs, and return what runs it.

    Args:
        details: A script's import statements, or those of a recipe's flags that change its imports.
    """
    if is_script(program):
        return Script(program, details).run
    if program == "fedtrain.launch":
        with freeze_imports():
            launch = importlib.import_module(program).main
            _import("fedtrain.supervisor.fork_choice", "glob")
        return lambda: _exit_unless_zero(launch(sys.argv[1:]))
    if program == "fedtrain.aggregation":
        with freeze_imports():
            aggregate = importlib.import_module(f"{program}.__main__").import_main()
            _import("numpy.random", "glob")
        return lambda: _exit_unless_zero(aggregate())
    _import_recipe(program, details)
    return functools.partial(runpy.run_module, program, run_name="__main__", alter_sys=True)


def _import(*names: str) -> None:
    for name in names:
        importlib.import_module(name)


def _exit_unless_zero(code: int) -> None:
    if code:
        sys.exit(code)


def _import_recipe(module: str, flags: Sequence[str]) -> None:
    """Import what the recipe's `__main__` does, and PEFT if the recipe will need it."""
    with import_quickly(UNUSED if RECIPE_OPTIONS["images"].name in flags else UNUSED_FOR_TEXT):
        _import("torch", "fedtrain.recipes.script", f"{module}.recipe")
        if "--lora" in flags:
            _import("peft")
