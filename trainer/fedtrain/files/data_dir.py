"""Finds the folder with a participant's data, in the same way on a laptop, a cluster and a site."""

import os
from pathlib import Path

from fedtrain.contract import DATA_CLAIM_ENV, DATA_ENV
from fedtrain.errors import ContractError


def data_dir(default: str | os.PathLike[str] | None = None) -> Path:
    """Return the folder with this participant's data.

    That is where its data claim is mounted, or under `fedtrain run` the folder that `--claim`
    gives for it. Without a claim it is the variable `DATA`, which `fedtrain consent --data` sets
    at a site without Kubernetes.

    Args:
        default: The folder to use if there is neither a claim nor `DATA`, for example when you
            run the script by itself.

    Raises:
        ContractError: NoData, if nothing names a folder.
    """
    claim = os.environ.get(DATA_CLAIM_ENV)
    if claim == "":
        # Falling back to the shell's DATA or the default would give all participants the same data.
        raise ContractError(
            "NoData",
            "this participant's data claim has no folder; add --claim CLAIM=FOLDER to fedtrain run",
        )
    folder = claim or os.environ.get(DATA_ENV) or default
    if folder is None:
        raise ContractError(
            "NoData",
            "this participant has no data folder; set participants[].data, use `fedtrain consent "
            f"--data` at a site, or set the variable {DATA_ENV}",
        )
    return Path(folder)
