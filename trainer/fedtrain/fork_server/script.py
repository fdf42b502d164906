"""Runs a user's script in a fork, as `python SCRIPT` would."""

import atexit
import gc
import importlib
import io
import os
import sys
import threading
import types
from collections.abc import Sequence
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path

from fedtrain.common.short_process import freeze_imports
from fedtrain.compat import prefer_fork

_LOOP = ("fedtrain.participant.loop", "numpy.random", "concurrent.futures.thread")
"""What every round imports."""


class Script:
    """Imports a script's libraries in the server, with the script's own `statements`."""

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
        self._imported = set(sys.modules)
        for name in self._imported - {"__main__", "sitecustomize"}:
            own = None if "." in name else PathFinder.find_spec(name, [folder, os.getcwd()])
            if own is not None and own.origin:
                sys.exit(f"{own.origin} has the name of a module that the server has imported")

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
        """Free what the script has made, which closes its files, but not the server's imports.
        Copying their memory only to free it would take longer than a small model's training."""
        if not self._has_succeeded or threading.active_count() > 1:
            gc.unfreeze()  # Python never frees frozen objects, which Triton reports as leaks.
            return
        new = [*(name for name in sys.modules if name not in self._imported), "__main__"]
        for name in reversed(new):  # A module comes after those that it imports.
            if name.partition(".")[0] not in sys.stdlib_module_names:
                getattr(sys.modules.get(name), "__dict__", {}).clear()
        gc.collect()
        # A library may hold a file too. The server's own objects are frozen, and so not listed.
        for one in (*gc.get_objects(), sys.stdout, sys.stderr):
            if issubclass(type(one), io.TextIOWrapper | io.BufferedWriter) and not one.closed:
                one.flush()
        os._exit(os.EX_OK)
