"""Finds the mistakes with which a valid training cannot do what its author wants.

`validate`, `run`, `apply` and the operator refuse such a training before it starts. One that has
started goes on, with the warning SpecMistake, because an earlier release may have accepted it. For
the same reason these are no rules of the CRD, which would reject every edit of such a training.

A rule belongs here only if no correct training can break it. Anything less certain is a warning.
"""

from collections.abc import Callable, Iterable, Iterator

from fedoperator.api import accelerators
from fedoperator.api.trainer import TrainerFields, count_accelerators, merge_trainers
from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation.validate import FieldProblem
from fedoperator.common.formatting import join_first
from fedtrain.contract import (
    JSON_METRICS,
    LABEL_METRICS,
    MEMORIZATION_METRICS,
    ROUGE_METRICS,
    TEXT_METRICS,
    TOOL_CALL_METRIC,
    find_revealed_answer,
)

Rule = Callable[[TrainingSpec], Iterable[tuple[str, str]]]
"""Yields the path of each wrong field, and a message with the remedy."""

_GENERATED = ("chrf", *ROUGE_METRICS, *JSON_METRICS)
_OF_TEXT = (*TEXT_METRICS, TOOL_CALL_METRIC, *JSON_METRICS)
_HIGHEST = dict.fromkeys((*LABEL_METRICS, *_GENERATED, TOOL_CALL_METRIC), 1) | {"chrf": 100}


def _check_strategy(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    if spec.recipe is not None and not spec.only_evaluates and spec.strategy.info.counts_steps:
        message = (
            f"a recipe cannot use {spec.strategy.name}, which needs SGD instead of AdamW; remove "
            "it, and FedAvg's default weights will suit participants of unequal size"
        )
        yield "spec.strategy", message


def _check_templates(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    recipe = spec.recipe
    if recipe is None:
        return
    answer_role = "completion" if recipe.info.generates else "label"
    revealed: dict[str, str] = {}
    for participant in spec.participants:
        templates = recipe.find_templates(participant.recipe)
        columns = dict(recipe.find_columns(participant.recipe).list_pairs())
        if placeholder := find_revealed_answer(templates, columns, answer_role):
            revealed[participant.name] = f"{{{placeholder}}}"
    if revealed:
        placeholders = join_first(sorted(set(revealed.values())), 3)
        message = (
            f"a template gives the model its {answer_role} at {join_first(list(revealed), 3)}, so "
            f"it only learns to copy; remove {placeholders} from the model's input"
        )
        yield "spec.recipe", message


def _check_accelerators(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    """A script chooses its own device, and a recipe may find a GPU beside the other kind."""
    if spec.recipe is None:
        return
    unused_by_field: dict[str, list[str]] = {}
    for path, party in spec.parties_by_path.items():
        trainer = merge_trainers(spec.trainer, party.trainer)
        unused = accelerators.list_without_cuda(trainer.limits)
        others = {name: count for name, count in trainer.limits.items() if name not in unused}
        if unused and not accelerators.count_accelerators(others) and not trainer.resource_claims:
            is_own = party.trainer is not None and party.trainer.resources is not None
            owner = f"spec.{path}" if is_own else "spec"
            unused_by_field[f"{owner}.trainer.resources"] = unused
    for field, unused in unused_by_field.items():
        message = (
            f"a recipe cannot use {unused[0][:320]}, and would train on the CPU; request "
            "nvidia.com/gpu instead, or use your own script"
        )
        yield field, message


def _check_lost_gpus(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    for path, party in spec.parties_by_path.items():
        own = merge_trainers(spec.trainer, party.trainer)
        lost = list(filter(accelerators.is_known, list_lost_accelerators(spec.trainer, own)))
        if lost:
            message = (
                f"replaces spec.trainer.resources, so {party.name} would have no {lost[0][:320]}; "
                "repeat the common resources here, or set that limit to 0 to use the CPU"
            )
            yield f"spec.{path}.trainer.resources", message


def list_lost_accelerators(common: TrainerFields, own: TrainerFields) -> list[str]:
    """Nothing is lost if the participant has another kind, or claims devices of its own."""
    has_own_claims = own.resource_claims and own.resource_claims != common.resource_claims
    if count_accelerators(own) or has_own_claims:
        return []
    return [
        name
        for name, amount in common.limits.items()
        if name not in own.limits and accelerators.count_accelerators({name: amount})
    ]


def _check_metrics(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    """Only the first evaluation shows the metrics of a script or a classifier."""
    recipe = spec.recipe
    if recipe is None or not recipe.info.generates or not spec.evaluator_names:
        return
    of_check = MEMORIZATION_METRICS if spec.memorization else ()
    for field, metric in spec.named_metrics.items():
        if metric in _GENERATED and not recipe.max_new_tokens:
            remedy = "set spec.recipe.maxNewTokens"
            yield field, f"{recipe.name} reports {metric} only if it generates answers; {remedy}"
        elif metric not in (*_OF_TEXT, *of_check):
            usable = [name for name in _OF_TEXT if recipe.max_new_tokens or name not in _GENERATED]
            yield field, f"{recipe.name} does not report {metric}; use one of {', '.join(usable)}"


def _check_target(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    """A script may well report its accuracy in percent."""
    stop = spec.stop
    if spec.recipe is None or stop is None or stop.target is None or stop.metric not in _HIGHEST:
        return
    highest = _HIGHEST[stop.metric]
    if not 0 <= stop.target <= highest:
        message = f"{stop.metric} is never {stop.target:g}; choose a target from 0 to {highest}"
        yield "spec.stop.target", message


def _check_local_layers(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    """A script may freeze its local layers, or save them in every round."""
    if spec.recipe is not None and spec.delivers_best and spec.exchange.has_local_layers:
        message = (
            "participants keep only their latest local layers, so Best may deliver a model without "
            "the layers that it was scored with; use Last, or exchange all layers"
        )
        yield "spec.result", message


def _check_scratch_claims(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    """Find the participants that would lose state with their pods.

    The operator makes no such claim, because it would outlive the training with private data in it.
    A site's agent asks its owner instead, and only a task can tell if a script uses `rnd.state`.
    """
    names = [one.name for one in spec.participants if not one.has_scratch]
    if not names:
        return
    line = f"scratch: {{claimName: {names[0]}-scratch}}"
    remedy = f"give each a claim of its own, as in `{line}`"
    for field, lost in _list_losses(spec):
        yield field, f"without a scratch claim, {join_first(names, 3)} would lose {lost}; {remedy}"


def _list_losses(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    """A script may save its fine-tuned model elsewhere. A single round needs no position, but its
    task cannot tell that no other follows, and so would fail with `Keep`."""
    if spec.recipe is not None and spec.fine_tune is not None:
        yield "spec.personalization.fineTune", "the fine-tuned model"
    if spec.rounds > 1 and spec.recipe is not None and spec.recipe.duration is not None:
        yield "spec.recipe.duration", "the position in the records"
    if spec.rounds > 0 and spec.optimizer_state == "Keep" and spec.pods != "Resident":
        yield "spec.optimizerState", "the optimizer's state unless spec.pods is Resident"


RULES: tuple[Rule, ...] = (
    _check_strategy,
    _check_templates,
    _check_accelerators,
    _check_lost_gpus,
    _check_metrics,
    _check_target,
    _check_local_layers,
)

CLUSTER_RULES: tuple[Rule, ...] = (_check_scratch_claims,)
"""The rules that do not apply to `fedtrain run`."""


def find(spec: TrainingSpec, *, for_cluster: bool) -> list[FieldProblem]:
    """The reasons not to start a training with this spec."""
    rules = RULES + CLUSTER_RULES if for_cluster else RULES
    return [
        FieldProblem(field, None, message, operator_only=True)
        for rule in rules
        for field, message in rule(spec)
    ]
