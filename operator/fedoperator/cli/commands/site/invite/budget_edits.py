"""Gives a training a privacy budget, and changes only the settings that its noise needs changed."""

from typing import Any

from fedoperator.api.secagg_rules import MIN_QUORUM
from fedoperator.api.validation.shared_noise import LOCAL_SETTINGS, STRATEGIES
from fedoperator.cli.commands import second_training
from fedoperator.cli.commands.init.tuning import (
    FEWEST_CHECKED,
    FULL_HEAD_RATE,
    PRIVATE_LENGTH_ANNOTATION,
    PRIVATE_RATE_ANNOTATION,
    choose_alone_epochs,
    choose_check,
    choose_curve,
    choose_tuning,
    is_lowered_head_rate,
)
from fedoperator.cli.commands.site.invite.reasons import Reasons
from fedoperator.client import invited_sites
from fedoperator.common.errors import UsageError
from fedoperator.local import project_folders
from fedtrain.contract import DEFAULT_RANK, RECIPES, USUAL_LENGTH

Spec = dict[str, Any]

ONE_STEP = "a round with shared noise is a single step"
_FEW_WEIGHTS = "noise drowns the signal unless few weights learn"
_NOTED_FOR_BUDGET = {
    "learningRate": (PRIVATE_RATE_ANNOTATION, float),
    "maxLength": (PRIVATE_LENGTH_ANNOTATION, int),
}


def set_budget(training: dict[str, Any], epsilon: float, reasons: Reasons) -> None:
    spec, is_project = training["spec"], project_folders.is_project(training)
    if is_project and spec.get("recipe") and not spec.get("privacy"):
        _undo_open_tuning(training, reasons)
    privacy = spec["privacy"] = spec.get("privacy") or {}
    with reasons.because("you passed --epsilon"):
        if privacy.get("budget"):
            privacy["budget"]["epsilon"] = epsilon
            return
        privacy["budget"] = {"epsilon": epsilon, "delta": 1e-5}
        if len(spec["participants"]) < MIN_QUORUM:  # too few for the sealed sum of shared noise
            privacy["noise"] = "Local"
        else:
            privacy |= {"noise": "Shared", "roster": invited_sites.PENDING}
    if (recipe := spec.get("recipe")) and RECIPES[recipe["name"]].keeps_whole:
        with reasons.because("a budget lowers the default"):
            recipe.setdefault("maxLength", USUAL_LENGTH)
    if privacy["noise"] == "Local":
        return
    strategy = {"name": STRATEGIES[0]}
    if recipe and spec.get("rounds") != 0:
        if is_project:
            _undo_local_steps(spec, reasons)
        tuned = choose_tuning(recipe["name"], [0], epsilon)
        _choose_weights(spec, tuned, reasons)
        _fit_to_single_steps(spec, tuned["rounds"], reasons)
        adapters = spec.get("adapters") or {}
        if adapters.get("aggregation") == "FrozenA":  # The rate suits no other adapters.
            strategy = tuned["strategy"]
    if (spec.get("strategy") or {}).get("name") not in STRATEGIES:
        with reasons.because("only the aggregator's optimizer takes steps with shared noise"):
            spec["strategy"] = strategy


def leave_shared_noise(spec: Spec) -> None:
    """Keep a rehearsal's budget with local noise, where a round has many steps instead of one."""
    spec["privacy"] = {"budget": spec["privacy"]["budget"], "noise": "Local"}
    spec.pop("strategy", None)
    if recipe := spec.get("recipe"):
        _add_proximal_term(spec)
        usual = choose_tuning(recipe["name"], [0], spec["privacy"]["budget"]["epsilon"])
        if spec.get("rounds") == usual["rounds"]:
            spec["rounds"] = choose_tuning(recipe["name"], [0], None)["rounds"]
        if (spec.get("evaluation") or {}).get("every") == usual["rounds"]:
            spec["evaluation"]["every"] = spec["rounds"]


def _undo_open_tuning(training: dict[str, Any], reasons: Reasons) -> None:
    """Take back what `init` has chosen only because the training had no privacy budget."""
    spec = training["spec"]
    recipe = spec["recipe"]
    if spec.get("weight") == {"by": "Uniform"}:
        with reasons.because("a small site's update is now the noisiest"):
            del spec["weight"]
    with reasons.because("`init` has noted that for a budget"):
        for setting, (annotation, kind) in _NOTED_FOR_BUDGET.items():
            text = training["metadata"]["annotations"].pop(annotation, None)
            if text is not None and recipe.get(setting) is None:
                recipe[setting] = _parse_noted(text, kind, annotation, setting)
    is_new_tagger = RECIPES[recipe["name"]].has_tags and not second_training.is_continued(spec)
    if is_new_tagger and not spec.get("adapters"):
        with reasons.because(_FEW_WEIGHTS):
            spec["adapters"] = {"rank": DEFAULT_RANK}
        with reasons.because("that rate was for training all weights"):
            recipe.pop("learningRate", None)
    if recipe.get("freezeBase"):
        _undo_head_tuning(spec, reasons)


def _undo_head_tuning(spec: Spec, reasons: Reasons) -> None:
    recipe = spec["recipe"]
    with reasons.because("a private head would otherwise forget the labels that a site lacks"):
        _add_proximal_term(spec)
    curve = choose_curve(recipe["name"], 1, multi_label=bool(recipe.get("multiLabel")))
    any_count = {"last": None}  # It follows the number of rounds.
    has_curve = spec.get("keep") and spec["keep"] | any_count == curve.get("keep", {}) | any_count
    with reasons.because("scores now stay at the sites, where they cannot rank the models"):
        if _is_interval_from_init(spec) and spec.get("rounds"):
            spec["evaluation"]["every"] = spec["rounds"]
        if has_curve:
            del spec["keep"]
    # Only a version of `init` that writes this `keep` lowers the rate; others are the user's.
    is_lowered = has_curve and is_lowered_head_rate(recipe.get("learningRate"))
    if is_lowered and not recipe.get("multiLabel"):
        with reasons.because("`init` lowers the rate only without a budget"):
            recipe["learningRate"] = FULL_HEAD_RATE


def _undo_local_steps(spec: Spec, reasons: Reasons) -> None:
    """Take back what `init` has chosen for rounds of many steps."""
    recipe = spec["recipe"]
    usual = choose_tuning(recipe["name"], [0], None)
    with reasons.because(ONE_STEP):
        for name in LOCAL_SETTINGS:
            is_length = name in ("steps", "epochs") and name in usual["recipe"]
            if is_length or recipe.get(name) == usual["recipe"].get(name):
                recipe.pop(name, None)
        if _is_interval_from_init(spec):
            spec["evaluation"].pop("every", None)
    is_usual = spec.get("adapters") == usual.get("adapters")
    if is_usual and not second_training.is_continued(spec):
        spec.pop("adapters", None)  # `_choose_weights` replaces them


def _is_interval_from_init(spec: Spec) -> bool:
    """Whether the training has an evaluation, and `init` could have chosen how often it runs."""
    if not (evaluation := spec.get("evaluation")):
        return False
    name, rounds = spec["recipe"]["name"], spec.get("rounds") or 0
    chosen = {None, rounds}
    for count in (rounds, choose_tuning(name, [0], None)["rounds"]):
        parts = (
            choose_check(name, [FEWEST_CHECKED], max(1, count)),
            choose_curve(name, count, multi_label=False),
        )
        chosen |= {count, *(part["evaluation"]["every"] for part in parts if "evaluation" in part)}
    return evaluation.get("every") in chosen


def _choose_weights(spec: Spec, tuned: Spec, reasons: Reasons) -> None:
    """Fill in what the manifest leaves open about the weights that learn."""
    recipe, adapters = spec["recipe"], spec.get("adapters")
    is_new = not second_training.is_continued(spec)
    if is_new and adapters is not None:
        is_open = adapters.get("aggregation") in (None, "Product")
        if is_open and (aggregation := tuned.get("adapters", {}).get("aggregation")):
            with reasons.because("noise on both of LoRA's factors would multiply"):
                adapters["aggregation"] = aggregation
    elif is_new and "freezeBase" not in recipe:
        with reasons.because("the rates of shared noise were measured with these weights"):
            if "adapters" in tuned:
                spec["adapters"] = tuned["adapters"]
                if layers := tuned.get("recipe", {}).get("loraLayers"):
                    recipe.setdefault("loraLayers", layers)  # More would get more noise.
            else:
                recipe["freezeBase"] = True
    with reasons.because("shared noise forbids Product, and this trains the same weights"):
        second_training.leave_product(spec)


def _fit_to_single_steps(spec: Spec, fewest_rounds: int, reasons: Reasons) -> None:
    recipe, evaluation = spec["recipe"], spec.get("evaluation")
    with reasons.because(ONE_STEP):
        spec["rounds"] = max(spec.get("rounds") or 0, fewest_rounds)
        if evaluation is not None:
            evaluation.setdefault("every", spec["rounds"])
    has_alone = "Alone" in ((evaluation or {}).get("baselines") or ())
    if has_alone and RECIPES[recipe["name"]].generates and not recipe.keys() & {"steps", "epochs"}:
        with reasons.because("only the baseline Alone now takes local steps"):
            recipe["epochs"] = choose_alone_epochs(spec["rounds"])


def _add_proximal_term(spec: Spec) -> None:
    """With a budget, a frozen head has the usual Adam, which scales up the tiny gradients of labels
    that a participant lacks. FedProx's term outweighs them."""
    if spec["recipe"].get("freezeBase"):
        spec.setdefault("strategy", {"name": "FedProx", "mu": 0.02})


def _parse_noted(text: str, kind: type[float], annotation: str, setting: str) -> float:
    try:
        return kind(text)
    except ValueError:
        remedy = f"remove it, or set recipe.{setting}"
        raise UsageError(f"the annotation {annotation} is not a number; {remedy}") from None
