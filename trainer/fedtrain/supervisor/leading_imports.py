"""Finds the libraries that a script imports before it does anything else.

A fork server may import only those, or the script would be too late to set a variable or to patch
something. The script's own modules are followed but never imported, since they may read data or a
participant's variables.
"""

import ast
import contextlib
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import PathFinder
from pathlib import Path

lazy from fedtrain import compat

_LIBRARY_FOLDERS = ("site-packages", "dist-packages")
_STANDARD_LIBRARY = Path(ast.__file__).parent
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.TypeAlias, ast.Pass)


class _End(Exception):
    """The script does something other than importing and defining."""


def find(script: Path, folders: Sequence[str]) -> list[str]:
    """The import statements, in their order. `folders` is the script's `sys.path`."""
    search = _Search(list(folders))
    # A script that cannot be read or parsed will say so itself.
    with contextlib.suppress(_End, OSError, SyntaxError, ValueError):
        search.follow_file(script, package="")
    has_torch = any(line.split()[1].split(".")[0] == "torch" for line in search.statements)
    # Every optimizer imports this, but it reads variables that a script may set after `torch`.
    if has_torch and not search.may_configure_torch:
        search.statements.append(f"import torch.{compat.DYNAMO.name}")
    return list(dict.fromkeys(search.statements))


class _Search:
    def __init__(self, folders: list[str]) -> None:
        self.statements: list[str] = []
        self.may_configure_torch = False
        self._folders = folders
        self._seen: set[Path] = set()

    def follow_file(self, file: Path, package: str) -> None:
        if file in self._seen:
            return
        is_imported = bool(self._seen)
        self._seen.add(file)
        if file.suffix != ".py":
            raise _End
        source = file.read_bytes()
        self.may_configure_torch |= b"TORCH" in source or b"dotenv" in source
        for node in ast.parse(source).body:
            if isinstance(node, ast.Import | ast.ImportFrom):
                if not node.is_lazy:
                    self._follow_import(node, package)
            elif not _only_defines(node) and not (is_imported and _is_main_block(node)):
                raise _End

    def _follow_import(self, node: ast.Import | ast.ImportFrom, package: str) -> None:
        if isinstance(node, ast.Import):
            for alias in node.names:
                self._follow_module(alias.name, f"import {alias.name}")
            return
        names = [alias.name for alias in node.names]
        parents = package.split(".")[: package.count(".") + 2 - node.level] if node.level else []
        module = ".".join(filter(None, (*parents, node.module)))
        if module != "__future__":
            # Naming them matters, because Transformers imports a class only on its first use.
            self._follow_module(module, f"from {module} import {', '.join(names)}", names)

    def _follow_module(self, module: str, statement: str, members: Sequence[str] = ()) -> None:
        if self._is_library(module.partition(".")[0]):
            self.statements.append(statement)
            return
        for name in (module, *(f"{module}.{member}" for member in members)):
            for file, package in self._list_files(name):
                self.follow_file(file, package)

    def _is_library(self, name: str) -> bool:
        if name in sys.builtin_module_names:
            return True
        if (spec := PathFinder.find_spec(name, self._folders)) is None:
            if name == "fedtrain":
                return True
            raise _End  # It is missing, or is somebody's own package in editable mode.
        place = Path(spec.origin or next(iter(spec.submodule_search_locations or ())))
        is_installed = any(folder in place.parts for folder in _LIBRARY_FOLDERS)
        return is_installed or place.is_relative_to(_STANDARD_LIBRARY) or name == "fedtrain"

    def _list_files(self, module: str) -> Iterator[tuple[Path, str]]:
        """The files that importing an own module runs, each with its package."""
        folders, parts = self._folders, module.split(".")
        for depth, part in enumerate(parts):
            if (spec := PathFinder.find_spec(part, folders)) is None:
                return
            folders = list(spec.submodule_search_locations or ())
            if spec.origin:
                yield Path(spec.origin), ".".join(parts[: depth + bool(folders)])


def _only_defines(node: ast.stmt) -> bool:
    """Whether a statement is a docstring, or defines a function, a class or a constant."""
    if isinstance(node, ast.ClassDef):
        return all(map(_only_defines, node.body))
    if isinstance(node, ast.Expr):
        return isinstance(node.value, ast.Constant)
    if isinstance(node, ast.Assign | ast.AnnAssign):
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        has_call = any(isinstance(part, ast.Call) for part in ast.walk(node))
        return not has_call and all(isinstance(target, ast.Name) for target in targets)
    if isinstance(node, ast.If):
        return ast.unparse(node.test).endswith("TYPE_CHECKING") and not node.orelse
    return isinstance(node, _DEFINITIONS)


def _is_main_block(node: ast.stmt) -> bool:
    is_plain_if = isinstance(node, ast.If) and not node.orelse
    return is_plain_if and ast.unparse(node).startswith("if __name__ == '__main__':")
