"""Which programs are forked, and what their servers import beforehand."""

import os

CHOICE_ENV = "FORK_IN_TESTS"
FORKED, REAL = {CHOICE_ENV: "yes"}, {CHOICE_ENV: "no"}
"""Add one to a program's environment to decide for it and its children, whatever the test's marks.
Without `--fork`, neither has an effect."""

_LIBRARY = ("fedtrain.participant.loop", "numpy.random")
_TORCH = (*_LIBRARY, "torch._dynamo", "fedtrain.participant.reset")  # optimizers need _dynamo
_TRANSFORMERS = (*_TORCH, "peft", "transformers.models.llama.modeling_llama")

IMPORTS = {
    "operator": (
        "fedoperator.cli.main",
        "fedoperator.owner.answer",
        "fedoperator.cli.commands.describe",
        "fedoperator.cli.commands.export",
        "fedoperator.cli.commands.privacy",
        "fedoperator.cli.commands.run",
        "fedoperator.cli.commands.site",
        "fedoperator.cli.commands.ui.server",
        "fedoperator.local.runner",
        "fedoperator.sites.agent.run_local",
    ),
    "gateway": ("fedoperator.sites.gateway.__main__",),
    "agent": ("fedoperator.sites.agent.__main__",),
    "launcher": ("fedtrain.launch",),
    "numpy": (*_LIBRARY, "fedtrain.aggregation.entrypoint", "fedtrain.hub.server"),
    "torch": (*_TORCH, "torch.distributed.run"),
    "transformers": (*_TRANSFORMERS, "transformers.trainer"),
    "recipes": (
        *_TRANSFORMERS,
        "fedtrain.recipes.prediction.program",
        "fedtrain.recipes.script",
    ),
}
"""The kinds of server."""

_MODULES = {
    "fedoperator.cli": "operator",
    "fedoperator.cli.main": "operator",
    "fedoperator.sites.agent": "agent",
    "fedtrain.launch": "launcher",
    "fedtrain.aggregation": "numpy",
    "fedtrain.export": "numpy",
    "fedtrain.sealing": "numpy",
    "fedtrain.recipes.prediction": "recipes",
    "fedtrain.recipes.sft": "recipes",
    "fedtrain.recipes.text_classification": "recipes",
    "fedtrain.recipes.token_classification": "recipes",
    "fedtrain.hf": "transformers",
    "torch.distributed.run": "torch",
}
_ON_REQUEST = {"fedoperator.sites.gateway": "gateway"}
"""The gateway needs `FORKED`, because tests pause it and measure its memory, and because a forked
one could not wake the `fedtrain run` that started it."""
_SCRIPTS = {
    "transformers": "transformers",
    "peft": "transformers",
    "fedtrain.recipes": "transformers",  # the recipes' own server has hidden torchvision
    "torch": "torch",
    "fedoperator": "operator",
    "fedtrain": "numpy",
}
"""The heaviest package that a script imports at its top level decides on its server."""

_READ_BY_PYTHON = ("LANG", "LC_", "MKL_", "OMP_", "OPENBLAS_", "PYTHON", "SSL_", "TZ")
_READ_BY_TORCH = (*_READ_BY_PYTHON, "ATEN_", "CUDA_", "PYTORCH_", "TORCH_LOGS")
_READ_BY_ALL = (*_READ_BY_TORCH, "ACCELERATE_", "HF_", "HOME", "TQDM_", "TRANSFORMERS_", "XDG_")
_READ_AT_IMPORT = {
    "operator": (*_READ_BY_PYTHON, "KUBECONFIG"),
    "torch": _READ_BY_TORCH,
    "transformers": _READ_BY_ALL,
    "recipes": _READ_BY_ALL,
}
"""Prefixes of the variables that a fork would set too late, so each set of values has a server."""
_APPLIED_BY_SERVER = ("PYTHONPATH", "PYTHONSAFEPATH", "PYTHONUNBUFFERED")
OPTIONS = ("-P", "-u")


def choose_server(words: list[str], environment: dict[str, str], root: str) -> str | None:
    """The kind of server for Python's arguments, or None if they need a real interpreter."""
    paths = environment.get("PYTHONPATH", "").split(os.pathsep)
    ours = {root, f"{root}/operator", f"{root}/trainer"}
    ours.add(f"{root}/trainer/fedtrain/supervisor/startup")  # it hides what servers hide too
    # Other paths may have a released version or a sitecustomize, and LD_PRELOAD simulates GPUs.
    if f"{root}/trainer" not in paths or not ours.issuperset(paths) or "LD_PRELOAD" in environment:
        return None
    program = drop_options(words)
    if program[:2] == ["-m", "fedtrain.fork_server"]:  # It needs the imports of its own program.
        program = program[2:] if program[2].endswith(".py") else ["-m", *program[2:]]
    kind = None
    if len(program) > 1 and program[0] == "-m":
        kind = _MODULES.get(program[1])
        if environment.get(CHOICE_ENV) == "yes":
            kind = _ON_REQUEST.get(program[1], kind)
    elif program and program[0].endswith(".py") and os.path.isfile(program[0]):
        kind = _choose_for_script(program[0])
    if kind in ("operator", "gateway", "agent"):
        return kind if f"{root}/operator" in paths else None
    # A fork would lose the threads that numpy and torch otherwise start.
    return kind if kind == "launcher" or environment.get("OMP_NUM_THREADS") == "1" else None


def drop_options(words: list[str]) -> list[str]:
    while words and words[0] in OPTIONS:
        words = words[1:]
    return words


def _choose_for_script(path: str) -> str | None:
    with open(path, errors="replace") as file:
        text = file.read()
    if "getppid" in text:  # it would signal its server, and so end the forks of other tests
        return None
    lines = [line for line in text.splitlines() if line.startswith(("import ", "from "))]
    modules = [line.split()[1].rstrip(",").split(".") for line in lines]
    imported = {".".join(parts[:depth]) for parts in modules for depth in (1, 2)}
    return next((kind for package, kind in _SCRIPTS.items() if package in imported), None)


def select_variables(kind: str, environment: dict[str, str]) -> dict[str, str]:
    """The variables with which the server must be started."""
    prefixes = _READ_AT_IMPORT.get(kind, _READ_BY_PYTHON)
    return {
        name: value
        for name, value in sorted(environment.items())
        if name.startswith(prefixes) and name not in _APPLIED_BY_SERVER
    }
