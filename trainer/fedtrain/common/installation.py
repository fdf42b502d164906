"""Says what an installation lacks: one of fedtrain's extras, or a supported platform."""

import contextlib
import importlib.util
import sys
from collections.abc import Iterator

EXTRAS = {
    "local": (
        *("aiohttp", "kopf", "kubernetes", "prometheus_client", "pydantic", "pydantic_core"),
        *("rich", "shtab", "urllib3", "websocket", "yaml"),
    ),
    "recipes": (
        *("accelerate", "bitsandbytes", "jinja2", "openpyxl", "peft", "pyarrow", "safetensors"),
        *("PIL", "torch", "torchvision", "transformers"),
    ),
    "hub": ("huggingface_hub",),
    "signing": ("cryptography",),
    "notebook": ("matplotlib",),
    "tracking": ("mlflow", "tensorboard"),
}
"""The extra that a user should install, and the optional modules that come with it."""

RECIPE_MODULES = ("torch", "transformers", "peft")
"""What it takes to train, merge or apply a recipe's model."""

_EXTRA_OF = {module: extra for extra, modules in EXTRAS.items() for module in modules}


def describe_missing(purpose: str, *modules: str) -> str | None:
    """The message for the first of `modules` that is not installed, or None if all are.

    Args:
        purpose: The subject of the message, such as "--merge".
        modules: Top-level modules from `EXTRAS`. They are looked up, but not imported.
    """
    for module in modules:
        if importlib.util.find_spec(module) is None:
            return name_extra(purpose, module)
    return None


def name_extra(purpose: str, module: str) -> str:
    """The message for a module from `EXTRAS` that could not be imported."""
    extra = _EXTRA_OF[module]
    return (
        f"{purpose} needs {module}, which comes with the extra [{extra}]; in fedtrain's "
        f"checkout, run pip install -c constraints.txt -e '.[{extra}]'"
    )


@contextlib.contextmanager
def guard(purpose: str) -> Iterator[None]:
    """Wrap a program, so that it exits with a message if it cannot run in this installation.

    Any module that is not in `EXTRAS` keeps its traceback, because no extra would help.
    """
    if sys.platform == "win32":
        sys.exit("fedtrain does not run on Windows itself; install it in WSL 2, or use Linux")
    try:
        yield
    except ModuleNotFoundError as error:
        module = (error.name or "").partition(".")[0]
        if module not in _EXTRA_OF:
            raise
        sys.exit(name_extra(purpose, module))
