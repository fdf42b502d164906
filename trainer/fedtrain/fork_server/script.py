"""Runs a user's script in a fork, as `python SCRIPT` would."""

import atexit
import ctypes
import gc
import importlib
import io
import os
import sys
import types
from collections.abc import Sequence
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path

from fedtrain.common.short_process import freeze_imports
from fedtrain.compat import prefer_fork
from fedtrain.fork_server.safety import Unsafe

_LOOP = ("fedtrain.participant.loop", "numpy.random", "concurrent.futures.thread")
"""What every round imports."""


class Script:
    """Imports a script's libraries in the server, with the script's own `statements`. Raises
    Unsafe."""

    def __init__(self, path: str, statements: Sequence[str]) -> None:
        self._path = os.path.abspath(path)
        self._has_succeeded = False
        atexit.register(self._exit)  # the first handler runs last
        folder = str(Path(path).resolve().parent)
        if not sys.flags.safe_path:
            sys.path[0] = folder
        with freeze_imports():
            for statement in statements:
                exec(statement, {})  # noqa: S102 - the script's own import
            # Until the script has imported NumPy, it may still set the variables that NumPy reads.
            for name in _LOOP if "numpy" in sys.modules else ():
                importlib.import_module(name)
        for name in sys.modules.keys() - {"__main__", "sitecustomize"}:
            own = None if "." in name else PathFinder.find_spec(name, [folder, os.getcwd()])
            if own is not None and own.origin:
                raise Unsafe(f"{own.origin} has the name of a module that the server has imported")

    def run(self) -> None:
        """Unlike with `runpy`, the script stays `__main__` while exit handlers and threads run."""
        prefer_fork()  # as `import fedtrain` does if it has a task
        main = types.ModuleType("__main__")
        vars(main).update(__file__=self._path, __loader__=SourceFileLoader("__main__", self._path))
        sys.modules["__main__"] = main
        code = compile(Path(self._path).read_bytes(), self._path, "exec", dont_inherit=True)
        try:
            exec(code, vars(main))  # noqa: S102 - this process is the script's
        except SystemExit as end:
            self._has_succeeded = not end.code
            raise
        self._has_succeeded = True

    def _exit(self) -> None:
        """Skip freeing the server's imports, which would copy all their memory first, unless the
        script has left something that Python must close."""
        # The server's own objects are frozen, and so not listed.
        if not self._has_succeeded or any(map(_needs_closing, gc.get_objects())):
            gc.unfreeze()  # Python never frees frozen objects, which Triton reports as leaks.
            return
        sys.stdout.flush()
        sys.stderr.flush()
        ctypes.CDLL(None).fflush(None)
        os._exit(os.EX_OK)


def _needs_closing(one: object) -> bool:
    kind = type(one)  # A proxy may compute its __class__ with side effects.
    if issubclass(kind, io.IOBase):
        return kind is not io.FileIO and not getattr(one, "closed", False)  # that has no buffer
    if kind is types.GeneratorType:
        return bool(getattr(one, "gi_suspended", False))
    return hasattr(kind, "__del__")
