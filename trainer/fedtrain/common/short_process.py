"""Makes a program that loads torch and Transformers start and exit sooner, without Hub kernels.

These settings affect the whole process, so only fedtrain's own programs use them, never the SDK.
"""

import atexit
import contextlib
import gc
import os
import sys
from collections.abc import Iterator, Sequence

UNUSED = ("scipy",)
"""Transformers imports these if they are installed, but needs them for no language model."""
UNUSED_FOR_TEXT = (*UNUSED, "torchvision")

_is_wrapped = False
_frozen_imports = 0


@contextlib.contextmanager
def hide_packages(*names: str) -> Iterator[None]:
    """Make packages appear not to be installed, unless they are imported already."""
    hidden = [name for name in names if name not in sys.modules]
    sys.modules.update(dict.fromkeys(hidden))  # type: ignore[arg-type]
    try:
        yield
    finally:
        for name in hidden:
            del sys.modules[name]


def forbid_hub_kernels() -> None:
    """Keep libraries from downloading code from the Hugging Face Hub and running it.

    Transformers does that by default, and bitsandbytes ignores the variable that turns it off.
    """
    os.environ["USE_HUB_KERNELS"] = "NO"
    sys.modules["kernels"] = None  # type: ignore[assignment]


@contextlib.contextmanager
def freeze_imports() -> Iterator[None]:
    """Import libraries without searching their objects for garbage, then or later."""
    global _frozen_imports
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        _frozen_imports = gc.get_freeze_count()
        gc.enable()


@contextlib.contextmanager
def import_quickly(hide: Sequence[str] = UNUSED_FOR_TEXT) -> Iterator[None]:
    """Like `freeze_imports`, but also hide packages, and forbid Hub kernels before the imports."""
    forbid_hub_kernels()
    try:
        with freeze_imports(), hide_packages(*hide):
            yield
    finally:
        # Python never frees frozen objects, which extensions such as Triton report as leaks.
        atexit.register(gc.unfreeze)


def has_other_frozen_objects() -> bool:
    """Whether more objects are frozen than `freeze_imports` has frozen, which are libraries'."""
    return gc.get_freeze_count() > _frozen_imports


@contextlib.contextmanager
def exit_quickly() -> Iterator[None]:
    """Wrap a whole program. If it succeeds, Python skips freeing its objects one by one.

    Python still waits for threads, and runs the exit handlers that the block has registered. If
    two blocks are nested, only the outer one counts.
    """
    global _is_wrapped
    if _is_wrapped:
        yield
        return
    _is_wrapped = True
    atexit.register(_exit_now)  # the first handler runs last
    try:
        yield
    except BaseException:
        atexit.unregister(_exit_now)
        raise
    finally:
        _is_wrapped = False


def _exit_now() -> None:
    if hasattr(sys, "last_value"):  # whoever ran the program with `runpy` has failed afterwards
        return
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(os.EX_OK)
