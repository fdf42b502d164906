"""Validation rules between spec.recipe and other fields of the spec."""

from collections.abc import Callable
from typing import Any

from pydantic.alias_generators import to_snake

from fedoperator.api.base import ConditionalRule, Rule, parse_duration
from fedoperator.api.recipe import find_recipes_with
from fedoperator.api.recipe_columns import list_column_rules
from fedoperator.api.strategy import cel_lacks_trait

_with_recipe = ConditionalRule("!has(self.recipe) || ({})", lambda spec: spec.recipe is None)
_with_head_start = ConditionalRule(
    "!has(self.recipe) || !has(self.recipe.headStart) || !self.recipe.headStart || ({})",
    lambda spec: spec.recipe is None or not spec.recipe.head_start,
)


_HAS_BUDGET = "(has(self.privacy) && has(self.privacy.budget))"


def _without_budget(name: str, is_set: str, reason: str) -> Rule:
    """A rule that rejects the recipe's field `name` together with a privacy budget."""
    return _with_recipe(
        f"recipe.{name}",
        f"!{is_set} || !{_HAS_BUDGET}",
        lambda spec: not getattr(spec.recipe, name) or spec.budget is None,
        f"does not work with spec.privacy.budget, which {reason}; remove it",
    )


def _cel_has_no_script(trainer: str) -> str:
    return f"(!has({trainer}) || !(has({trainer}.command) || has({trainer}.args)))"


def _check_overrides(field: str, cel: str, check: Callable[[Any, Any], bool], message: str) -> Rule:
    """A rule for each participant `p` whose recipe has `field`; `check` gets the shared recipe and
    that field. The message names the first participant who breaks it."""
    holds = f"!has(p.recipe) || !has(p.recipe.{field}) || {cel}"
    attribute = to_snake(field)

    def find_offender(spec: Any) -> str | None:
        for one in spec.participants:
            value = getattr(one.recipe, attribute, None)
            if value is not None and not check(spec.recipe, value):
                return str(one.name)
        return None

    return _with_recipe(
        "participants",
        f"self.participants.all(p, {holds})",
        lambda spec: find_offender(spec) is None,
        f"recipe.{field} of {{0}}: {message}",
        (f"self.participants.filter(p, !({holds}))[0].name", find_offender),
    )


def _apply_to_own_columns(rule: Rule) -> Rule:
    return _check_overrides(
        "columns",
        rule.cel,
        lambda recipe, columns: rule.check((recipe.name, columns)),
        rule.message,
    )


def _has_patient_ids(spec: Any) -> bool:
    columns = (spec.recipe.find_columns(one.recipe) for one in spec.participants)
    return bool(
        spec.recipe.data.one_record_per_patient or all(override.patient for override in columns)
    )


def _check_memorization(cel: str, check: Callable[[Any], bool], message: str) -> Rule:
    return Rule(
        field="evaluation.memorization",
        cel=f"!has(self.evaluation) || !has(self.evaluation.memorization) || ({cel})",
        check=lambda spec: spec.memorization is None or check(spec),
        message=message,
    )


_CHECKING = find_recipes_with("memorization")
_EVALUATOR = "self.evaluation.evaluator"
_NO_EVALUATOR = f"!has(self.evaluation) || !has({_EVALUATOR})"

RULES = (
    _with_recipe(
        "recipe",
        f"{_cel_has_no_script('self.trainer')} && "
        f"self.participants.all(p, {_cel_has_no_script('p.trainer')}) && "
        f"({_NO_EVALUATOR} || {_cel_has_no_script(f'{_EVALUATOR}.trainer')})",
        lambda spec: all(
            trainer is None or (trainer.command is None and trainer.args is None)
            for trainer in (spec.trainer, *(party.trainer for party in spec.parties))
        ),
        "brings its own script; remove command and args from every trainer, or remove the recipe",
    ),
    _with_recipe(
        "model.base",
        "has(self.model.base)",
        lambda spec: spec.model.base is not None,
        "is missing; name the pretrained model that the recipe fine-tunes",
    ),
    _with_recipe(
        "participants",
        "self.participants.all(p, has(p.data) || has(p.site)) && "
        f"({_NO_EVALUATOR} || has({_EVALUATOR}.data))",
        lambda spec: all(party.data or party.site for party in spec.parties),
        "the recipe needs data; set it for the evaluator and for every participant without a site",
    ),
    _with_recipe(
        "recipe.data",
        "!has(self.evaluation) || has(self.recipe.data.testFiles) || has(self.recipe.data.holdOut)",
        lambda spec: bool(
            spec.evaluation is None or spec.recipe.data.test_files or spec.recipe.data.hold_out
        ),
        "has no records for spec.evaluation; add testFiles or holdOut",
    ),
    _with_recipe(
        "recipe",
        "has(self.adapters) || !(has(self.recipe.loraAlpha) || has(self.recipe.targetModules))",
        lambda spec: bool(
            spec.adapters or not (spec.recipe.lora_alpha or spec.recipe.target_modules)
        ),
        "loraAlpha and targetModules are for LoRA; add spec.adapters, or remove them",
    ),
    _with_recipe(
        "recipe.loraLayers",
        "has(self.adapters) || !has(self.recipe.loraLayers)",
        lambda spec: spec.adapters is not None or spec.recipe.lora_layers is None,
        "is for LoRA; add spec.adapters, or remove it",
    ),
    _with_recipe(
        "recipe.cachePrefix",
        f"!has(self.recipe.cachePrefix) || !self.recipe.cachePrefix || {_HAS_BUDGET}",
        lambda spec: not spec.recipe.cache_prefix or spec.budget is not None,
        "changes only private steps; add spec.privacy.budget, or remove it",
    ),
    *map(_apply_to_own_columns, list_column_rules("self.recipe.name", "p.recipe.columns")),
    _check_overrides(
        "labelMap",
        f"self.recipe.name in {find_recipes_with('labelMap')}",
        lambda recipe, _: "labelMap" in recipe.info.settings,
        f"the recipe has no labels; remove it, or use {' or '.join(find_recipes_with('labelMap'))}",
    ),
    _check_overrides(
        "imageFolder",
        "(has(self.recipe.images) && self.recipe.images)",
        lambda recipe, _: bool(recipe.images),
        "no images are read; remove it, or set spec.recipe.images",
    ),
    _with_recipe(
        "recipe.freezeBase",
        "!has(self.adapters) || !has(self.recipe.freezeBase) || !self.recipe.freezeBase",
        lambda spec: spec.adapters is None or not spec.recipe.freeze_base,
        "trains only a head, and spec.adapters would train more; remove one of them",
    ),
    _with_recipe(
        "recipe.quantization",
        "has(self.adapters) || !has(self.recipe.quantization)",
        lambda spec: spec.adapters is not None or spec.recipe.quantization is None,
        "4-bit weights cannot be trained; add spec.adapters, or remove it",
    ),
    _with_recipe(
        "recipe.duration",
        f"!has(self.recipe.duration) || {_HAS_BUDGET} || "
        "(has(self.weight.by) && self.weight.by == 'Tokens')",
        lambda spec: bool(not spec.recipe.duration or spec.weight.unit == "Tokens" or spec.budget),
        "lets a fast participant train more than a slow one; set spec.weight.by to Tokens",
    ),
    _with_recipe(
        "recipe.duration",
        "!has(self.recipe.duration) || !has(self.quorum.deadline) || "
        "duration(self.recipe.duration) < duration(self.quorum.deadline)",
        lambda spec: (
            None in (spec.recipe.duration, spec.quorum.deadline)
            or parse_duration(spec.recipe.duration) < parse_duration(spec.quorum.deadline)
        ),
        "would make every participant late; make it shorter than spec.quorum.deadline",
    ),
    _without_budget("duration", "has(self.recipe.duration)", "needs a fixed number of steps"),
    _without_budget("packing", "self.recipe.packing", "needs a pass for each person"),
    _without_budget(
        "images", "(has(self.recipe.images) && self.recipe.images)", "covers only text so far"
    ),
    _without_budget("fsdp", "self.recipe.fsdp", "clips whole gradients"),
    _with_head_start(
        "recipe.headStart",
        f"has(self.recipe.duration) || {_HAS_BUDGET}",
        lambda spec: spec.recipe.duration is not None or spec.budget is not None,
        "takes as many steps as fit into the exchange, so a round cannot have a fixed number; set "
        "recipe.duration, or remove it",
    ),
    _with_head_start(
        "recipe.headStart",
        "self.pods == 'Resident'",
        lambda spec: spec.pods == "Resident",
        "needs pods that stay between rounds; set spec.pods to Resident, or remove it",
    ),
    _with_head_start(
        "recipe.headStart",
        f"!{_HAS_BUDGET}",
        lambda spec: spec.budget is None,
        "does not work with spec.privacy.budget, which needs a fixed number of steps; remove it",
    ),
    _with_head_start(
        "recipe.headStart",
        "!has(self.privacy) || !has(self.privacy.roster)",
        lambda spec: spec.roster is None,
        "does not work with signed or masked updates (spec.privacy.roster), because its steps "
        "precede the task that a participant signs; remove it",
    ),
    _with_head_start(
        "recipe.headStart",
        cel_lacks_trait("changes_steps"),
        lambda spec: not spec.strategy.info.changes_steps,
        "does not work with {0}, which ties each step to its round's global model; remove it, or "
        "use another strategy",
        "self.strategy.name",
    ),
    _with_head_start(
        "recipe.headStart",
        "!has(self.adapters) || self.adapters.aggregation != 'Product'",
        lambda spec: spec.adapters is None or spec.adapters.aggregation != "Product",
        "does not work with the adapter aggregation Product, which gives each round new factors; "
        "remove it, or use Factors or FrozenA",
    ),
    _with_recipe(
        "recipe.data",
        "!has(self.privacy) || !has(self.privacy.budget) || "
        "(has(self.recipe.data.oneRecordPerPatient) && self.recipe.data.oneRecordPerPatient) || "
        "(has(self.recipe.data.columns) && has(self.recipe.data.columns.patient)) || "
        "self.participants.all(p, has(p.recipe) && has(p.recipe.columns) && "
        "has(p.recipe.columns.patient))",
        lambda spec: spec.budget is None or _has_patient_ids(spec),
        "privacy.budget protects people; name the column with their ids in columns.patient, or "
        "set oneRecordPerPatient if no person has two records",
    ),
    _with_recipe(
        "personalization.ditto",
        "!has(self.personalization) || !has(self.personalization.ditto)",
        lambda spec: spec.ditto is None,
        "does not work with a recipe; use fineTune, or write a script",
    ),
    _with_recipe(
        "recipe.data",
        "!has(self.personalization) || !has(self.personalization.fineTune) || "
        "has(self.recipe.data.testFiles) || has(self.recipe.data.holdOut)",
        lambda spec: bool(
            spec.fine_tune is None or spec.recipe.data.test_files or spec.recipe.data.hold_out
        ),
        "has no records to measure personalization.fineTune on; add testFiles or holdOut",
    ),
    _check_memorization(
        f"has(self.recipe) && self.recipe.name in {_CHECKING}",
        lambda spec: spec.recipe is not None and spec.recipe.name in _CHECKING,
        f"needs the recipe {' or '.join(_CHECKING)}; remove it",
    ),
    _check_memorization(
        "!has(self.recipe) || has(self.recipe.data.files)",
        lambda spec: spec.recipe is None or spec.recipe.data.files is not None,
        "looks at the training records; name them in recipe.data.files",
    ),
    _check_memorization(
        "self.rounds > 0 || has(self.model.from) || has(self.model.claimName)",
        lambda spec: bool(spec.rounds or spec.model.earlier or spec.model.claim_name),
        "compares a trained model with model.base; name that model in model.from",
    ),
    _check_memorization(
        " && ".join(
            f"(!has(self.{f}) || !has(self.{f}.metric) || "
            f"!self.{f}.metric.startsWith('memorization_'))"
            for f in ("stop", "keep")
        ),
        lambda spec: not any(m.startswith("memorization_") for m in spec.named_metrics.values()),
        "has no scores for spec.stop or spec.keep; name another metric there",
    ),
    _check_memorization(
        f"!has({_EVALUATOR})",
        lambda spec: spec.evaluator is None,
        "does not work with evaluation.evaluator, who has no training records; remove one of them",
    ),
    _check_memorization(
        f"!{_HAS_BUDGET}",
        lambda spec: spec.budget is None,
        "does not work with spec.privacy.budget, which would not cover its figures; remove it",
    ),
    Rule(
        field="participants",
        cel="has(self.recipe) || self.participants.all(p, !has(p.recipe))",
        check=lambda spec: bool(spec.recipe or not any(p.recipe for p in spec.participants)),
        message="recipe changes spec.recipe, which is missing; add it, or remove the participant's",
    ),
)
