"""Runs `fedtrain.recipes.data_check` for a person who holds the data.

Its outcome depends on single records, so nothing that a coordinator sees may follow from it: no
agent calls this for a task, a probe or `--yes`.
"""

import functools
import json
import subprocess
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from fedoperator.api.privacy import Budget
from fedoperator.api.recipe_command import RecipeCommand
from fedoperator.api.training import TrainingSpec
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.runtime import data_folders

PROGRAM = ("-P", "-m", "fedtrain.recipes.data_check")

Reader = Literal["manifest", "consent", "form"]
"""Where the person would correct a mistake."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """Why the data would fail a task without a budget, or why that is unknown."""

    mistake: str = ""
    unchecked: str = ""


def build_request(
    command: RecipeCommand,
    folder: Path | str,
    reader: Reader,
    *,
    private: bool = True,
    local_noise: Budget | None = None,
    only_encodings: bool = False,
    only_ids: bool = False,
) -> str:
    """The arguments of one check, as JSON. `local_noise` must suit the number of people."""
    recipe = {"recipe": command.name, "arguments": command.arguments}
    request = recipe | {"folder": str(folder), "private": private, "command": reader}
    # A request may go to an agent's image, which refuses unknown keys, unless it is a partial one.
    if local_noise is not None:
        request["private"] = {"delta": local_noise.delta}
    if only_encodings:
        request["only_encodings"] = True
    if only_ids:
        request["only_ids"] = True
    return json.dumps(request)


def format_input(requests: Iterable[str]) -> bytes:
    return f"[{','.join(requests)}]\n".encode()


def parse_output(output: bytes) -> list[Verdict]:
    return [Verdict(**found) for found in json.loads(output)]


def run(*requests: str, seconds: float | None = None) -> list[Verdict]:
    """Check folders on this machine."""
    try:
        ran = subprocess.run(
            [sys.executable, *PROGRAM],
            input=format_input(requests),
            capture_output=True,
            timeout=seconds,
        )
    except subprocess.TimeoutExpired:
        return [Verdict(unchecked=f"reading takes more than {seconds} seconds")] * len(requests)
    if ran.returncode:
        cause = ran.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        return [Verdict(unchecked=cause or "the reader was killed")] * len(requests)
    return parse_output(ran.stdout)


def check_folders(
    spec: TrainingSpec,
    claims: Mapping[str, Path],
    scripts: Path | None = None,
    *,
    only_encodings: bool = False,
) -> None:
    """Raise UsageError if a training would spend its budget on unusable records in these folders,
    or would test on the people that it learns.

    Args:
        scripts: On this machine, where the path in a participant's variable DATA starts.
        only_encodings: Whether to refuse only the files that cannot be decoded.
    """
    names, requests = [], []
    folders = data_folders.find(spec, claims, scripts)
    local_noise = None if spec.shares_noise else spec.budget
    for party in () if spec.only_evaluates else spec.participants:
        command = RecipeCommand.parse(spec.trainer_for(party))
        if command is None or party.name not in folders:
            continue
        build = functools.partial(build_request, command, folders[party.name], "manifest")
        if spec.budget is not None:
            names.append(party.name)
            requests.append(build(local_noise=local_noise, only_encodings=only_encodings))
        if not only_encodings and _may_split_people(spec):
            names.append(party.name)
            requests.append(build(private=False, only_ids=True))
    problems = []
    for name, verdict in zip(names, run(*requests) if requests else (), strict=True):
        if verdict.unchecked:
            warning = f"warning: the data of {name} is not checked: {verdict.unchecked}"
            print(escape.line(warning), file=sys.stderr)
        if verdict.mistake:
            problems.append(escape.line(f"the data of {name} is unusable: {verdict.mistake}"))
    if problems:
        raise UsageError("\n".join(problems))


def _may_split_people(spec: TrainingSpec) -> bool:
    """A second training must keep the first one's split, or it would test on learned records."""
    if spec.recipe is None or spec.model.earlier is not None:
        return False
    return spec.recipe.data.hold_out is not None and not spec.recipe.data.no_person
