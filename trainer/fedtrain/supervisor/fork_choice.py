"""Decides whether a command is forked, by which server, and which variables that server gets."""

import os
import sys
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from fedtrain.contract import DATA_ENV, RECIPE_OPTIONS, RESERVED_ENV_PREFIXES, find_recipe
from fedtrain.supervisor import leading_imports
from fedtrain.supervisor.fork_client import ForkOffer, ForkRequest, Server

_OWN_PROGRAMS = ("fedtrain.launch", "fedtrain.aggregation")
_IMPORT_FLAGS = ("--lora", RECIPE_OPTIONS["images"].name)
"""The arguments that change what a recipe imports."""

_OTHER_TASK_VARIABLES = (DATA_ENV, "TORCHELASTIC_RUN_ID", "TORCH_ELASTIC_SHUTDOWN_TIMEOUT")
_LIBRARY_PREFIXES = (
    *("PYTHON", "PATH", "LANG", "LC_", "TZ", "TMPDIR", "XDG_", "SSL_", "LD_", "MALLOC_", "GLIBC_"),
    *("OMP_", "GOMP_", "KMP_", "MKL_", "OPENBLAS_", "NPY_", "NUMPY_", "DNNL_", "ONEDNN_", "ATEN_"),
    *("TORCH", "PYTORCH", "TRITON_", "CUDA_", "CUBLAS_", "NCCL_", "NVIDIA_", "HIP_", "ROCR_"),
    *("HF_", "HUGGING", "TRANSFORMERS_", "TOKENIZERS_", "ACCELERATE_", "PEFT_", "BNB_", "TQDM_"),
    *("USE_", "TF_", "XLA_", "MPL"),
)
"""What Python and the usual libraries read while they load."""


def plan_fork(
    command: Sequence[str], environment: Mapping[str, str], folder: Path, offer: ForkOffer
) -> ForkRequest | None:
    """The request for a command that runs in `folder`, or None if it needs a new process."""
    python, *words = command
    # Another environment may have a fedtrain that speaks another protocol.
    if Path(python).parent != Path(sys.executable).parent or "python" not in Path(python).name:
        return None
    options = [words.pop(0)] if words[:1] in (["-u"], ["-P"]) else []
    counts = {environment.get(name, "1") for name in ("PET_NNODES", "PET_NPROC_PER_NODE")}
    libraries = []
    if words[:1] == ["-m"] and words[1:2] and words[1] in _OWN_PROGRAMS:
        kind, arguments, details = words[1], words[1:], []
    elif counts != {"1"}:  # several ranks
        return None
    elif find_recipe([python, *words]) is not None:
        kind, arguments = "recipes", words[1:]
        details = [flag for flag in _IMPORT_FLAGS if flag in words]
    elif words and words[0].endswith(".py") and os.path.isfile(folder / words[0]):
        kind, arguments = f"scripts of group {offer.group}", words
        details = _find_imports(folder / words[0], environment)
        libraries = [line.split()[1].split(".")[0] for line in details]
    else:
        return None
    own = {name for name in offer.own_variables if not _is_read_by(libraries, name)}
    server = Server(
        arguments=[python, *options, "-m", "fedtrain.fork_server", arguments[0], *details],
        environment={
            name: value
            for name, value in environment.items()
            if name not in own and not is_task_variable(name)
        },
        folder=str(folder),
        kind=kind,
    )
    others = {name: environment[name] for name in environment.keys() - server.environment.keys()}
    return ForkRequest(server=server, arguments=arguments, environment=others)


def is_task_variable(name: str) -> bool:
    """Whether fedtrain sets a variable anew for each task. No import reads those."""
    return name.startswith(RESERVED_ENV_PREFIXES) or name in _OTHER_TASK_VARIABLES


def _is_read_by(libraries: Collection[str], variable: str) -> bool:
    """Any other library is assumed to name its variables after itself, as in KERAS_BACKEND."""
    return variable.startswith((*_LIBRARY_PREFIXES, *(f"{name.upper()}_" for name in libraries)))


def _find_imports(script: Path, environment: Mapping[str, str]) -> list[str]:
    """The launcher has the script's Python, and so its folders of libraries."""
    folders = [str(script.resolve().parent), *environment.get("PYTHONPATH", "").split(os.pathsep)]
    return leading_imports.find(script, [*filter(None, folders), *sys.path])
