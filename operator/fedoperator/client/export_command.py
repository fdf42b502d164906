"""Builds the export command that a summary suggests, so that it works as it is printed."""

import os
import shlex

from fedoperator.api.training import Training
from fedoperator.client import training_reader


def format_export(training: Training, name: str, flags: str) -> str:
    """The command that exports the training's model in a form that loads by itself."""
    spec, is_local = training.spec, training_reader.is_run_dir(name)
    # `export` would take a folder of the same name for the model.
    verb = "models push" if not is_local and os.path.isdir(name) else "export"
    command = f"fedtrain {verb} {shlex.quote(name)} OUT{flags}"
    command += "" if spec.adapters is None else " --merge"
    needs_base = spec.adapters is not None or (spec.recipe and spec.recipe.freeze_base)
    has_folder = spec.model.base is not None and spec.model.hub is None
    return command + (" --base FOLDER" if is_local and needs_base and has_folder else "")
