"""Lists invalid trainings with a recipe, and the expected error messages."""

from typing import Any

from tests.support.api.mistakes.base import Mistake, participants

DATA = {"data": {"claimName": "records"}}
NO_PATIENTS = (
    "spec.recipe.data: privacy.budget protects people; name the column with their ids in "
    "columns.patient, or set oneRecordPerPatient if no person has two records"
)
BY_TOKENS = {"weight": {"by": "Tokens"}}
BY_PATIENT = {"files": ["train.*"], "columns": {"patient": "id"}}
BUDGET = participants(*(DATA | {"scratch": {"claimName": name}} for name in "ns")) | {
    "privacy": {"budget": {"epsilon": 3, "delta": 1e-5}}
}


def with_recipe(**fields: Any) -> dict[str, Any]:
    """The fields of a valid training whose recipe has the given fields."""
    return {
        "recipe": {"name": "SFT", "data": {"files": ["train.*"]}, **fields},
        "trainer": {"image": "registry.example/recipes:1"},
        "model": {"init": {}, "base": {"claimName": "models"}},
        "parameters": {},
        **participants(DATA, DATA),
    }


OF_RECIPES = (
    Mistake(
        "a recipe and a participant's own arguments",
        with_recipe() | participants(DATA, DATA | {"trainer": {"args": ["--fast"]}}),
        (
            "spec.recipe: brings its own script; remove command and args from every trainer, or "
            "remove the recipe",
        ),
    ),
    Mistake(
        "a recipe without a model, data and test records",
        with_recipe() | participants(DATA, {}) | {"model": {"init": {}}, "evaluation": {}},
        (
            "spec.model.base: is missing; name the pretrained model that the recipe fine-tunes",
            "spec.participants: the recipe needs data; set it for the evaluator and for every "
            "participant without a site",
            "spec.recipe.data: has no records for spec.evaluation; add testFiles or holdOut",
        ),
    ),
    Mistake(
        "steps and epochs",
        with_recipe(steps=10, epochs=1),
        ("spec.recipe: steps and epochs are mutually exclusive; remove one",),
    ),
    Mistake(
        "steps and a duration",
        with_recipe(steps=10, duration="10m") | BY_TOKENS,
        ("spec.recipe.duration: replaces steps and epochs; remove either it or them",),
    ),
    Mistake(
        "a duration of nothing",
        with_recipe(duration="0m0s") | BY_TOKENS,
        ("spec.recipe.duration: leaves no time to train; use 1s or more",),
    ),
    Mistake(
        "a duration with weights by samples",
        with_recipe(duration="10m"),
        (
            "spec.recipe.duration: lets a fast participant train more than a slow one; set "
            "spec.weight.by to Tokens",
        ),
    ),
    Mistake(
        "a duration as long as the deadline",
        with_recipe(duration="1h") | BY_TOKENS | {"quorum": {"deadline": "60m"}},
        (
            "spec.recipe.duration: would make every participant late; make it shorter than "
            "spec.quorum.deadline",
        ),
    ),
    Mistake(
        "4 bits without adapters",
        with_recipe(quantization="NF4"),
        (
            "spec.recipe.quantization: 4-bit weights cannot be trained; add spec.adapters, or "
            "remove it",
        ),
    ),
    Mistake(
        "4 bits and FSDP",
        with_recipe(quantization="NF4", fsdp=True) | {"adapters": {"rank": 8}},
        ("spec.recipe.quantization: does not work with fsdp; remove one of them",),
    ),
    Mistake(
        "packing and FSDP with a privacy budget",
        with_recipe(data=BY_PATIENT, packing=True, fsdp=True) | BUDGET,
        (
            "spec.recipe.packing: does not work with spec.privacy.budget, which needs a pass for "
            "each person; remove it",
            "spec.recipe.fsdp: does not work with spec.privacy.budget, which clips whole "
            "gradients; remove it",
        ),
    ),
    Mistake(
        "a duration with a privacy budget",
        with_recipe(data=BY_PATIENT, duration="10m") | BUDGET,
        (
            "spec.recipe.duration: does not work with spec.privacy.budget, which needs a fixed "
            "number of steps; remove it",
        ),
    ),
    Mistake(
        "columns of two shapes",
        with_recipe(data={"files": ["a"], "columns": {"text": "note", "prompt": "question"}}),
        ("spec.recipe.data.columns: name only one of messages, prompt and completion, or text",),
    ),
    Mistake(
        "LoRA's settings without adapters",
        with_recipe(loraAlpha=8),
        (
            "spec.recipe: loraAlpha and targetModules are for LoRA; add spec.adapters, or remove "
            "them",
        ),
    ),
    Mistake(
        "a recipe with a privacy budget and no patients",
        with_recipe(data={"files": ["a"], "oneRecordPerPatient": False}) | BUDGET,
        (NO_PATIENTS,),
    ),
    Mistake(
        "a privacy budget and only one participant who names the patients",
        with_recipe(data={"files": ["a"]})
        | BUDGET
        | participants(
            DATA | {"scratch": {"claimName": "n"}, "recipe": {"columns": {"patient": "id"}}},
            DATA | {"scratch": {"claimName": "s"}, "recipe": {"columns": {"text": "note"}}},
        ),
        (NO_PATIENTS,),
    ),
    Mistake(
        "a recipe with parameters",
        with_recipe() | {"parameters": {"steps": 5}},
        (
            "spec.parameters: the recipe does not read them; remove them, and set the fields of "
            "spec.recipe",
        ),
        theirs=None,
    ),
    Mistake(
        "a participant's recipe without one of the training",
        participants({"recipe": {"microBatchSize": 1}}, {}),
        (
            "spec.participants: recipe changes spec.recipe, which is missing; add it, or remove "
            "the participant's",
        ),
    ),
)
