"""Writes the page about what a script or an image can rely on, from `fedtrain.contract`."""

import inspect

from fedtrain import contract
from fedtrain.contract import env
from generate.text import FRONT_MATTER, cell, code, read_docstrings, table

PUBLIC_VARIABLES = (
    *("DATA_ENV", "DATA_CLAIM_ENV", "BASE_ENV", "BASE_NAME_ENV", "BASE_REVISION_ENV"),
    *("SCRATCH_ENV", "SCRIPT_CHECKS_ENV", "CONFIRM_UNIT_ENV"),
)
"""The constants of the variables that a script reads or a user sets."""
INTRODUCTION = f"""{FRONT_MATTER}
# Task contract

A script or a custom image can [rely on](../how-to/upgrade.md#what-keeps-working) the variables and
exit codes on this page. How the operator passes a task to its processes, and how they report back,
is **internal, and may change in any release**. So install fedtrain in the image, and use the
[Python API](python.md) for everything else. The source is in `trainer/fedtrain/contract/`.
"""


def files() -> dict[str, str]:
    sections = [INTRODUCTION, _describe_environment(), _describe_exits()]
    return {"docs/reference/contract.md": "\n".join(sections)}


def _describe_environment() -> str:
    docs = read_docstrings(inspect.getsource(contract)) | read_docstrings(inspect.getsource(env))
    rows = [[code(getattr(contract, name)), cell(docs[name])] for name in PUBLIC_VARIABLES]
    prefixes = [f"{prefix}*" for prefix in contract.RESERVED_ENV_PREFIXES]
    reserved = ", ".join(map(code, [*prefixes, *sorted(contract.RESERVED_ENV)]))
    variables = table(["Variable", "Description"], rows)
    return f"## Environment\n\n{variables}\n`trainer.env` must not set any of {reserved}.\n"


def _describe_exits() -> str:
    docs = read_docstrings(inspect.getsource(contract.Exit)) | {"OK": "Success."}
    rows = [[code(one.value), code(one.name), cell(docs[one.name])] for one in contract.Exit]
    return f"## Exit codes\n\n{table(['Code', 'Name', 'Meaning'], rows)}"
