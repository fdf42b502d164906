"""The field spec.recipe: fine-tuning with a script that comes with fedtrain (`fedtrain.recipes`).

This is the one place where a recipe becomes a command, arguments and parameters, so rounds, Jobs
and the agents of sites need not know recipes. What decides which data are read goes into arguments,
which a site's consent covers by value. Tuning values go into parameters.
"""

from typing import Annotated, Any, Literal

from pydantic import Field

from fedoperator.api.base import ATOMIC, ConditionalRule, Duration, Model, Rule, parse_duration

COMMAND = ("torchrun", "-m", "fedtrain.recipes.sft")

# Kubernetes expands $(NAME) and $$ in a container's arguments, and would change such a text.
_TEXT: dict[str, Any] = {
    "pattern": r"^([^$\x00]|\$[^$(\x00])*\$?$",
    "min_length": 1,
    "title": "text without $( and $$",
}
Text = Annotated[str, Field(max_length=256, **_TEXT)]
Globs = Annotated[list[Text], Field(min_length=1, max_length=32)]
MicroBatchSize = Annotated[int, Field(ge=1, le=65536, title="number of records")]


class Columns(Model):
    """Which columns of the data hold what. Needed only if they do not have the usual names."""

    rules = (
        Rule(
            cel=(
                "(has(self.messages) ? 1 : 0) + (has(self.text) ? 1 : 0) + "
                "(has(self.prompt) || has(self.completion) ? 1 : 0) <= 1"
            ),
            check=lambda c: sum(map(bool, (c.messages, c.text, c.prompt or c.completion))) <= 1,
            message="name only one of messages, prompt and completion, or text",
        ),
    )

    messages: Text | None = None
    """Column with a conversation. The model learns the assistant's turns."""

    prompt: Text | None = None
    """Column with the user's question."""

    completion: Text | None = None
    """Column with the answer that the model learns."""

    text: Text | None = None
    """Column with plain text, all of which the model learns."""

    patient: Text | None = None
    """Column with the person's id. A privacy budget protects all records of a person together,
    and holdOut never splits them. At a site, the owner of the data may name another column."""


class RecipeData(Model):
    """The files that each participant trains and evaluates on."""

    rules = (
        Rule(
            cel="!has(self.testFiles) || !has(self.holdOut)",
            check=lambda data: data.test_files is None or data.hold_out is None,
            message="testFiles and holdOut are mutually exclusive; remove one",
        ),
    )

    files: Globs
    """Patterns for the training files in each participant's data folder, such as train.*."""

    test_files: Globs | None = None
    """Patterns for the files on which global models are evaluated."""

    hold_out: Annotated[float, Field(gt=0, le=0.5)] | None = None
    """Fraction of the records in `files` to hold out for evaluation. A record stays in its split
    when the files grow."""

    columns: Columns | None = None
    one_record_per_patient: bool | None = None
    """States that each record belongs to a different person, so that privacy.budget needs no
    columns.patient. A person with several records is then protected less than epsilon says, unless
    the data has a column named patient or a site's owner names one."""


class RecipeOverride(Model):
    """The recipe's settings that differ for one participant."""

    model_config = {"json_schema_extra": ATOMIC}

    columns: Columns | None = None
    """Replaces recipe.data.columns, but keeps the shared `patient` unless it sets its own."""

    micro_batch_size: MicroBatchSize | None = None
    """Overrides recipe.microBatchSize, for example for a GPU with less memory."""


class Recipe(Model):
    """Fine-tunes the language model in model.base without a script of your own. With spec.adapters,
    the recipe trains a LoRA adapter, and otherwise all weights."""

    rules = (
        Rule(
            cel="!has(self.steps) || !has(self.epochs)",
            check=lambda recipe: recipe.steps is None or recipe.epochs is None,
            message="steps and epochs are mutually exclusive; remove one",
        ),
        Rule(
            field="duration",
            cel="!has(self.duration) || !(has(self.steps) || has(self.epochs))",
            check=lambda recipe: recipe.duration is None or not (recipe.steps or recipe.epochs),
            message="replaces steps and epochs; remove either it or them",
        ),
        Rule(
            field="duration",
            cel="!has(self.duration) || self.duration.matches('[1-9]')",
            check=lambda recipe: recipe.duration is None or bool(parse_duration(recipe.duration)),
            message="leaves no time to train; use 1s or more",
        ),
        Rule(
            field="quantization",
            cel="!has(self.quantization) || !self.fsdp",
            check=lambda recipe: recipe.quantization is None or not recipe.fsdp,
            message="does not work with fsdp; remove one of them",
        ),
    )

    name: Literal["SFT"]
    """SFT: supervised fine-tuning on conversations, prompts with completions, or plain text."""

    data: RecipeData
    system_prompt: Annotated[str, Field(max_length=4000, **_TEXT)] | None = None
    """System message for conversations that have none of their own."""

    steps: Annotated[int, Field(ge=1, le=10_000_000, title="number of steps")] | None = None
    """Optimizer steps of each participant in each round. Default: one epoch."""

    epochs: Annotated[float, Field(gt=0, le=1000)] | None = None
    """Passes over the participant's data in each round; may be a fraction."""

    duration: Duration | None = None
    """Training time per round, so that a slow participant does not delay the others. The step in
    progress is finished. Requires weight.by: Tokens."""

    batch_size: Annotated[int, Field(ge=1, le=65536, title="number of records")] = 8
    """Records in one optimizer step, over all processes of a participant."""

    micro_batch_size: MicroBatchSize | None = None
    """Largest number of records that a process has in memory at once; the recipe accumulates their
    gradients. Default: as many as fit into 4,096 tokens on a GPU, or 1,024 on a CPU."""

    learning_rate: Annotated[float, Field(gt=0, le=1)] | None = None
    """Peak learning rate of AdamW. Default: 0.0002 with adapters, and 0.00002 without."""

    schedule: Literal["Constant", "Linear", "Cosine"] = "Constant"
    """How the learning rate falls after the warm-up, over all of spec.rounds. If you change
    spec.rounds, later rounds follow the new schedule."""

    warmup: Annotated[float, Field(ge=0, le=1)] = 0.0
    """Fraction of the steps (or time) of all rounds in which the learning rate warms up."""

    max_length: Annotated[int, Field(ge=2, le=1_048_576, title="number of tokens")] = 1024
    """Number of tokens at which a record is truncated."""

    gradient_checkpointing: bool = False
    """Whether to save memory by computing activations twice."""

    packing: bool = False
    """Whether to join the records of a step instead of padding them, which is faster if their
    lengths differ widely. Records do not see each other, and batchSize still counts records."""

    fsdp: bool = False
    """Whether a participant's processes shard the model, its gradients and the optimizer's state
    with FSDP2. Otherwise each process has a copy (DDP), which is faster if it fits."""

    quantization: Literal["NF4"] | None = None
    """NF4: keep the base model's linear layers in 4 bits (QLoRA). Needs spec.adapters."""

    lora_alpha: Annotated[int, Field(ge=1, le=65536)] | None = None
    """LoRA's alpha. Default: twice the rank."""

    target_modules: Annotated[list[Text], Field(min_length=1, max_length=64)] | None = None
    """Names of the layers that get a LoRA adapter, such as q_proj. Default: all linear layers
    except the output layer."""

    def find_columns(self, override: RecipeOverride | None) -> Columns:
        """The columns at a participant with the given overrides."""
        shared = self.data.columns or Columns()
        if override is None or override.columns is None:
            return shared
        return override.columns.replace(patient=override.columns.patient or shared.patient)

    def build_arguments(self, override: RecipeOverride | None, *, lora: bool) -> list[str]:
        """The script's arguments at a participant with the given overrides."""
        override = override or RecipeOverride()
        columns = self.find_columns(override)
        options: list[tuple[str, object]] = [
            *(("files", pattern) for pattern in self.data.files),
            *(("test-files", pattern) for pattern in self.data.test_files or ()),
            ("hold-out", self.data.hold_out),
            *(("column", f"{role}={name}") for role, name in columns.to_dict().items()),
            ("system-prompt", self.system_prompt),
            ("micro-batch-size", override.micro_batch_size or self.micro_batch_size),
        ]
        arguments = [f"--{name}={value}" for name, value in options if value is not None]
        if self.data.one_record_per_patient:
            arguments.append("--one-record-per-patient")
        return [*arguments, "--lora"] if lora else arguments

    def build_parameters(self, rounds: int, *, lora: bool) -> dict[str, Any]:
        """The script's parameters, which are the same for all participants."""
        parameters = {"rounds": rounds, "learningRate": 2e-4 if lora else 2e-5} | self.to_dict()
        for name in ("name", "data", "systemPrompt", "microBatchSize"):
            parameters.pop(name, None)
        if self.duration is not None:
            parameters["seconds"] = int(parse_duration(parameters.pop("duration")).total_seconds())
            return parameters
        return parameters if self.steps else {"epochs": 1.0, **parameters}


_with_recipe = ConditionalRule("!has(self.recipe) || ({})", lambda spec: spec.recipe is None)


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


def _has_patient_ids(spec: Any) -> bool:
    columns = (spec.recipe.find_columns(one.recipe) for one in spec.participants)
    return bool(
        spec.recipe.data.one_record_per_patient or all(override.patient for override in columns)
    )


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
        "recipe.quantization",
        "has(self.adapters) || !has(self.recipe.quantization)",
        lambda spec: spec.adapters is not None or spec.recipe.quantization is None,
        "4-bit weights cannot be trained; add spec.adapters, or remove it",
    ),
    _with_recipe(
        "recipe.duration",
        f"!has(self.recipe.duration) || self.weight.by == 'Tokens' || {_HAS_BUDGET}",
        lambda spec: bool(not spec.recipe.duration or spec.weight.by == "Tokens" or spec.budget),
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
    _without_budget("fsdp", "self.recipe.fsdp", "clips whole gradients"),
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
        "personalization",
        "!has(self.personalization)",
        lambda spec: spec.personalization is None,
        "does not work with a recipe; remove it, or write a script",
    ),
    Rule(
        field="participants",
        cel="has(self.recipe) || self.participants.all(p, !has(p.recipe))",
        check=lambda spec: bool(spec.recipe or not any(p.recipe for p in spec.participants)),
        message="recipe changes spec.recipe, which is missing; add it, or remove the participant's",
    ),
)
"""Validation rules between spec.recipe and other fields of the spec."""
