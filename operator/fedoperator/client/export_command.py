"""Builds the commands that a summary suggests, so that they work as they are printed."""

import glob
import itertools
import os
import shlex
from pathlib import Path

from fedoperator.api.training import Training
from fedoperator.client import training_reader
from fedoperator.report.text.closing_advice import Commands
from fedoperator.runtime.run_directory import RunDir


def build_commands(training: Training, name: str, flags: str) -> Commands:
    """The export is in a form that loads by itself. `name` is as the user would type it."""
    spec, is_local = training.spec, training_reader.is_run_dir(name)
    options = "" if spec.adapters is None else " --merge"
    needs_base = spec.adapters is not None or (spec.recipe and spec.recipe.freeze_base)
    has_folder = spec.model.base is not None and spec.model.hub is None
    if is_local and needs_base and has_folder and RunDir(Path(name)).find_claimed_base() is None:
        options += " --base FOLDER"
    return Commands(
        source=shlex.quote(name) + ("" if is_local else flags),
        out=choose_folder(training.name),
        options=options,
        is_local=is_local,
        is_shadowed=not is_local and os.path.isdir(name),
    )


def choose_folder(training: str) -> str:
    """A name for an export, with which nothing in the working directory begins."""
    names = (f"{training}-model{number}" for number in itertools.chain([""], itertools.count(2)))
    return next(name for name in names if not glob.glob(f"{name}*"))
