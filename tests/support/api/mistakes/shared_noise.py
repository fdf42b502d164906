"""Lists invalid trainings with shared noise, and the expected error messages."""

from typing import Any

from tests.support.api.mistakes.base import Mistake
from tests.support.api.mistakes.sealing import HOLDERS, ROSTER
from tests.support.api.mistakes.sites import PINNED

BUDGET = {"epsilon": 3, "delta": 1e-5}
PRIVACY = {"budget": BUDGET, "noise": "Shared", "roster": ROSTER, "keyHolders": HOLDERS[:2]}
SHARED: dict[str, Any] = {
    "privacy": PRIVACY,
    "participants": [
        {"name": name, "identity": {"secretName": name}}
        | {kind: {"claimName": f"{name}-{kind}"} for kind in ("data", "scratch")}
        for name in (*HOLDERS, "west")
    ],
    "strategy": {"name": "FedAdam"},
    "quorum": {"minimum": 4},
}
LOCAL_STEPS = {
    "steps": 5,
    "batchSize": 64,
    "learningRate": 0.1,
    "schedule": "Linear",
    "warmup": 0.1,
}


def a_document(spec: dict[str, Any]) -> dict[str, Any]:
    common = {"rounds": 3, "exchange": {"size": "1Gi"}, "trainer": {"image": "i", "command": ["c"]}}
    return {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedTraining",
        "metadata": {"name": "digits"},
        "spec": common | spec,
    }


def with_recipe(name: str = "SFT", **settings: Any) -> dict[str, Any]:
    data = {"files": ["train.*"], "testFiles": ["test.*"], "oneRecordPerPatient": True}
    return SHARED | {
        "trainer": {"image": "i"},
        "model": {"base": {"hub": "distilgpt2"}},
        "recipe": {"name": name, "data": data, **settings},
    }


_TWO_HOLDERS = (
    "spec.privacy.keyHolders: shared noise needs exactly two key holders; name those of a roster "
    "from `fedtrain keys roster --holders A,B --colluders 1`, and set privacy.roster"
)
_UNUSED = (
    "spec.recipe.{}: with shared noise, a round is one step, so only the baseline Alone and "
    "fineTune use it; remove it, and set {}"
).format
_WEIGHT = (
    "spec.weight: has no effect with shared noise, where every person counts the same; remove it"
)

OF_SHARED_NOISE = (
    Mistake(
        "shared noise without a budget",
        SHARED | {"privacy": PRIVACY | {"budget": None}},
        ("spec.privacy.noise: has no effect without a budget; add one, or remove noise",),
    ),
    Mistake(
        "shared noise without a roster",
        SHARED | {"privacy": {"budget": BUDGET, "noise": "Shared"}},
        (_TWO_HOLDERS,),
    ),
    Mistake(
        "shared noise with three key holders",
        SHARED | {"privacy": PRIVACY | {"keyHolders": HOLDERS}},
        (_TWO_HOLDERS,),
    ),
    Mistake(
        "a rehearsal of local noise",
        SHARED | {"privacy": {"budget": BUDGET, "rehearsal": True}},
        ("spec.privacy.rehearsal: is only for shared noise; set noise: Shared, or remove it",),
    ),
    Mistake(
        "a rehearsal with a site",
        SHARED
        | {
            "privacy": PRIVACY | {"rehearsal": True},
            "participants": [*SHARED["participants"][:3], {"name": "west", "site": "west"}],
            "quorum": {"minimum": 4, "deadline": "1h"},
            "exchange": {"claimName": "fedtrain-sites"},
            "trainer": {"image": PINNED, "command": ["c"]},
        },
        (
            "spec.privacy.rehearsal: a rehearsal's keys protect nobody, so no site can take part; "
            "add sites with `fedtrain site invite`, which replaces the roster and removes "
            "rehearsal",
        ),
    ),
    Mistake(
        "a sample rate with local noise",
        SHARED | {"privacy": {"budget": BUDGET, "sampleRate": 0.1}},
        (
            "spec.privacy.sampleRate: is only for shared noise; set noise: Shared, or remove it "
            "and set the batch size in the recipe or script",
        ),
    ),
    Mistake(
        "shared noise with the default strategy and quorum",
        SHARED | {"strategy": {}, "quorum": {}},
        (
            "spec.strategy.name: FedAvg does not work with shared noise, where the aggregator "
            "takes a step with a sum of gradients; use FedAdam or FedYogi",
            "spec.quorum.minimum: with shared noise, a round needs the roster's minimum of "
            "updates, and at least 3; use 4 for all participants, unless the roster has a lower "
            "minimum",
        ),
    ),
    Mistake(
        "shared noise with the settings of sealed local steps",
        SHARED
        | {
            "strategy": {"name": "FedYogi", "normBound": 1.0},
            "weight": {"by": "Uniform"},
            "optimizerState": "Keep",
            "exchange": {"size": "1Gi", "exclude": ["head.*"]},
        },
        (
            "spec.strategy.normBound: does not work with shared noise, because scaling an update "
            "down would scale its noise down; remove it",
            _WEIGHT,
            "spec.optimizerState: Keep does not work with shared noise, where only the "
            "aggregator's optimizer takes steps; use Reset",
            "spec.exchange: include and exclude keep layers at each participant, which shared "
            "noise does not protect; remove them, and freeze those layers or use "
            "personalization.fineTune",
        ),
    ),
    Mistake("shared noise with a largest weight", SHARED | {"weight": {"max": 9}}, (_WEIGHT,)),
    Mistake(
        "shared noise with fewer invited than the quorum",
        SHARED | {"selection": {"fraction": 0.5}},
        (
            "spec.quorum.minimum: 4 participants are more than a round invites; raise "
            "selection.minimum to 4, or lower quorum.minimum",
        ),
    ),
    Mistake(
        "shared noise with products of adapters",
        SHARED | {"adapters": {"aggregation": "Product", "rank": 8}},
        (
            "spec.adapters.aggregation: Product does not work with shared noise, whose sum of "
            "gradients is exact for both factors; use Factors, and remove any adapterRank",
        ),
    ),
    Mistake(
        "shared noise with local steps of a recipe",
        with_recipe(**LOCAL_STEPS),
        (
            _UNUSED("steps", "spec.rounds to the number of steps"),
            _UNUSED("batchSize", "privacy.sampleRate"),
            _UNUSED("learningRate", "strategy.learningRate"),
            _UNUSED("schedule", "a constant strategy.learningRate"),
            _UNUSED("warmup", "a constant strategy.learningRate"),
        ),
    ),
    Mistake(
        "shared noise with epochs of a recipe",
        with_recipe(epochs=2),
        (_UNUSED("epochs", "spec.rounds to the number of steps"),),
    ),
)
