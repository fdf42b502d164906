"""Makes the manifest of a project from that of the earlier one, so the user's edits carry over."""

import argparse
import copy
from collections.abc import Iterator, Mapping
from typing import Any

from fedoperator.api.exchange import MOST_KEPT
from fedoperator.api.initial_model import split_round
from fedoperator.cli.commands import second_training
from fedoperator.cli.commands.init.earlier_project import EarlierProject
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import join_first
from fedtrain.contract.splitting import SplitResult

_MOST_SHOWN = 10


def check_members(
    options: argparse.Namespace, result: SplitResult, earlier: EarlierProject
) -> None:
    """Raises UsageError if the participants cannot be meant, or lack keys."""
    spec = earlier.spec
    if {share.name for share in result.shares} == set(spec.by_name):
        return
    names = join_first(list(spec.by_name), _MOST_SHOWN)
    if options.participants is None and all(share.branch is None for share in result.shares):
        raise UsageError(
            f"--from: the earlier participants were {names}; add --split-by or --participants, or "
            "name a file for each"
        )
    if spec.roster and not spec.is_rehearsal:
        raise UsageError(f"--from: the roster has only {names}; keep these participants")


def derive(earlier: EarlierProject) -> dict[str, Any]:
    """The new manifest, still with the earlier data and members."""
    start = str(earlier.run) if earlier.run else earlier.name
    if earlier.round is not None:
        start += f"@{earlier.round}"
    elif split_round(start)[1] is not None:  # a folder whose name only looks like a round
        start += "/"
    return second_training.derive(earlier.document, start)


def choose_tuning(
    options: argparse.Namespace, earlier: EarlierProject, limits: Mapping[str, int]
) -> dict[str, Any]:
    """The derived spec, changed by the flags for its length, and with the new records' `limits`."""
    spec: dict[str, Any] = derive(earlier)["spec"]
    spec["rounds"] = options.rounds or earlier.spec.rounds
    keeps_every_head = earlier.spec.keep.last > earlier.spec.rounds
    if keeps_every_head and spec["recipe"].get("freezeBase") and "keep" in spec:
        spec["keep"]["last"] = max(earlier.spec.keep.last, min(spec["rounds"] + 1, MOST_KEPT))
    recipe, evaluation = spec["recipe"], spec.get("evaluation", {})
    if "every" in evaluation:
        evaluation["every"] = min(evaluation["every"], spec["rounds"])
    recipe |= limits
    if options.steps:
        recipe.pop("epochs", None)
        recipe["steps"] = options.steps
    elif options.epochs:
        recipe.pop("steps", None)
        recipe["epochs"] = options.epochs / spec["rounds"]
    if options.system_prompt:
        recipe["systemPrompt"] = options.system_prompt
    return spec


def build_spec(
    tuning: Mapping[str, Any], fresh: Mapping[str, Any], earlier: EarlierProject
) -> dict[str, Any]:
    """`tuning` with the data and the members of `fresh`, which is the spec of a first project."""
    spec = copy.deepcopy(dict(tuning))
    spec["model"]["base"] |= fresh["model"]["base"]
    for key in ("columns", "oneRecordPerPatient"):
        spec["recipe"]["data"].pop(key, None)
    spec["recipe"] |= fresh["recipe"] | {"data": spec["recipe"]["data"] | fresh["recipe"]["data"]}
    if fresh["pods"] == "PerRound":  # More members may no longer fit into the memory.
        spec["pods"] = fresh["pods"]
    if earlier.spec.is_rehearsal:
        spec["privacy"] |= {key: fresh["privacy"][key] for key in ("roster", "keyHolders")}
        spec["quorum"] = spec.get("quorum", {}) | fresh["quorum"]
    known = {one["name"]: one for one in spec["participants"]}
    spec["participants"] = []
    for one in fresh["participants"]:
        own = known.get(one["name"], {})
        spec["participants"].append(one | own | {"data": one["data"]})
    return spec


def describe(
    result: SplitResult, earlier: EarlierProject, recipe: Mapping[str, Any]
) -> Iterator[str]:
    """What carries over, and what has changed. `recipe` is that of the new manifest."""
    model = "the result" if earlier.round is None else f"round {earlier.round}"
    if earlier.differences:
        yield f"The training starts from {model} of {earlier.run}, with that run's settings:"
        yield from (f"  {line}" for line in earlier.differences)
    elif earlier.run:
        yield f"The training starts from {model} of {earlier.run}, with that project's settings."
    else:
        yield (
            f"The training starts from {model} of {earlier.name}, with its settings. If that was "
            "trained neither in the same namespace nor next to --out, set spec.model.from to the "
            "path of its --out folder."
        )
    if earlier.untraced:
        yield (
            f"That model goes back to {earlier.untraced}, whose records cannot be compared with "
            "these. If some of them are now test records, the scores will be too high."
        )
    names = [share.name for share in result.shares]
    changes = {
        "New labels": [repr(one) for one in result.labels if one not in earlier.recipe["labels"]],
        "New participants": [name for name in names if name not in earlier.spec.by_name],
        "No longer taking part": [name for name in earlier.spec.by_name if name not in names],
    }
    changes["Limits for the new records"] = [
        f"{name} {recipe[name]}"
        for name in ("maxLength", "maxNewTokens")
        if recipe.get(name) != earlier.recipe.get(name)
    ]
    for title, items in changes.items():
        if items:
            yield f"{title}: {join_first(items, _MOST_SHOWN)}"
    if earlier.spec.budget is not None:
        yield (
            "Its epsilon adds to what the participants have spent. If that exceeds their limits, "
            "`fedtrain run` stops, and says how you can raise them."
        )
