"""`python -m fedtrain.output` runs the `OutputTask` in FEDTRAIN_TASK."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path

from fedtrain import contract
from fedtrain.aggregation import entrypoint
from fedtrain.common import installation
from fedtrain.errors import ContractError


def run_task(environment: Mapping[str, str]) -> contract.Message:
    task = entrypoint.read_task(environment)
    if not isinstance(task, contract.OutputTask):
        raise ContractError("BadTask", f"{type(task).__name__} is not a task for fedtrain.output")
    missing = installation.describe_missing("output.merge", *installation.RECIPE_MODULES)
    if task.merge and missing:
        raise ContractError("OutputFailed", missing)
    from fedtrain.output import writer  # it needs PyYAML, which a trainer's image may lack

    return writer.write_output(
        task,
        root=Path(environment[contract.ROOT_ENV]),
        volume=Path(environment[contract.OUTPUT_ENV]),
        base=environment.get(contract.BASE_ENV),
    )


if __name__ == "__main__":
    sys.exit(entrypoint.run_to_exit(lambda: run_task(os.environ)))
