"""Chooses how long and how fast the manifest of `fedtrain init` trains.

docs/benchmarks/fine-tuning.md and privacy.md measure what these values achieve. The
baseline Alone trains with the same recipe but without the strategy, so the recipe's settings must
also suit a single participant.
"""

import decimal
import math
import statistics
from collections.abc import Mapping, Sequence
from typing import Any

from fedoperator.api.exchange import MOST_KEPT
from fedoperator.api.recipe_defaults import USUAL_EPOCHS
from fedtrain.contract import MOST_EPOCHS, RECIPES, SHARED_NOISE_ALONE_ROUNDS, RecipeInfo

PRIVATE_RATE_ANNOTATION = "fedtrain.dev/private-rate"
"""The learning rate that `site invite --epsilon` writes, which does not know the model."""
PRIVATE_LENGTH_ANNOTATION = "fedtrain.dev/private-length"
"""The `maxLength` that it writes, because it does not know the records either."""

_GENERATED_ANSWERS = 100
"""About how many test records SFT answers in an evaluation, at all participants together."""
FEWEST_CHECKED = 20
"""With fewer test records, the interval of an AUC says almost nothing."""
_MEASURED_RATE, _MEASURED_WIDTH = 0.001, 576
"""The constant learning rate of LoRA that suits SmolLM2-135M, and that model's hidden size."""
_TAGGER_RATE, _TAGGER_WIDTH = 0.0004, 384
"""The same for all weights of a tagger, and MiniLM."""
_GENERATION_ROUNDS = 4
_SHORT_ROUND, _MOST_ROUNDS = 0.2, 20
"""The epochs of a round in which participants with different records drift apart only a little."""
_HEAD_EVALUATION_EVERY = 3
_HEAD_ROUNDS, _HEAD_STEPS = 30, 20
FULL_HEAD_RATE = 0.01
_LOWEST_HEAD_RATE = 0.005
_LOWEST_STORED_RATE = 0.002
"""The lowest rate of a head in any project that `init` has written."""
_HEAD_RATE_PER_LABEL = 1 / 8000
_HEAD_RATE_PER_RECORD = 1 / 300_000


def choose_tuning(recipe: str, records: Sequence[int], epsilon: float | None) -> dict[str, Any]:
    """The part of `spec` that says how to train.

    Args:
        recipe: The recipe's name.
        records: Each participant's number of training records.
        epsilon: The budget with shared noise, or None for a training without privacy.
    """
    info = RECIPES[recipe]
    spec = _tune_openly(info, records) if epsilon is None else _tune_shared_noise(info)
    if "maxTestRecords" in info.settings:
        spec["recipe"]["maxTestRecords"] = max(10, _GENERATED_ANSWERS // len(records))
    return spec | {"evaluation": {"every": spec["rounds"]}}


def choose_check(recipe: str, tests: Sequence[int], rounds: int) -> dict[str, Any]:
    """The part of `spec` that checks for repeated records, and keeps three checked models.

    Args:
        tests: Each participant's number of test records.
    """
    if "memorization" not in RECIPES[recipe].settings or max(tests) < FEWEST_CHECKED:
        return {}
    every = max(1, (rounds - 1) // 2)
    earliest, *_ = [*range(every, rounds, every), rounds][-3:]
    records = max(FEWEST_CHECKED, _GENERATED_ANSWERS // len(tests))
    return {
        "evaluation": {"every": every, "memorization": {"records": records}},
        "keep": {"last": max(3, rounds - earliest + 1)},
    }


def choose_curve(recipe: str, rounds: int, *, multi_label: bool) -> dict[str, Any]:
    """The part of `spec` that evaluates a frozen head often, since its features are cached.

    It also keeps the best head. With one label for each record, that is the most accurate one,
    because the verdict goes by accuracy too. Heads are small, so all stay for a rollback.
    """
    if "freezeBase" not in RECIPES[recipe].settings:
        return {}
    return {
        "evaluation": {"every": min(rounds, _HEAD_EVALUATION_EVERY)},
        "keep": {
            "last": min(rounds + 1, MOST_KEPT),
            "best": 1,
            "metric": "macro_f1" if multi_label else "accuracy",
        },
    }


def choose_short_rounds(epochs: float | None, *, has_label_answers: bool) -> tuple[int, float]:
    """The rounds of a language model whose participants have records of their own, and the epochs
    of all rounds together. Free text gets fewer than labels, or the model would memorize it."""
    epochs = epochs or (MOST_EPOCHS if has_label_answers else USUAL_EPOCHS)
    return min(max(round(epochs / _SHORT_ROUND), _GENERATION_ROUNDS), _MOST_ROUNDS), epochs


def limit_epochs(epochs: float, rounds: int) -> float:
    """The `epochs` of a language model's round, but at most `MOST_EPOCHS` in all `rounds`."""
    return _round_down(min(epochs, MOST_EPOCHS / rounds), digits=3)


def choose_alone_epochs(rounds: int) -> float:
    """A language model's `epochs` with shared noise, where only the baseline Alone reads them."""
    return limit_epochs(1, min(rounds, SHARED_NOISE_ALONE_ROUNDS))


def choose_lora_rate(recipe: str, width: int | None) -> float:
    """The rate for many passes over a few records, or with noise. A wider model gets a lower one
    in proportion, down to the recipe's default for a budget."""
    usual = RECIPES[recipe].choose_learning_rate(lora=True)
    if width is None:
        return usual
    return max(usual, min(_MEASURED_RATE, round(_MEASURED_RATE * _MEASURED_WIDTH / width, 4)))


def choose_head_rate(labels: int, records: int) -> float:
    """A table with few labels and few records gets a lower rate, or the head would fit its mistakes
    too. A large one needs the full rate even for two labels, if each covers many topics."""
    rate = round(max(labels * _HEAD_RATE_PER_LABEL, records * _HEAD_RATE_PER_RECORD), 3)
    return min(FULL_HEAD_RATE, max(_LOWEST_HEAD_RATE, rate))


def is_lowered_head_rate(rate: object) -> bool:
    """Whether some project of `init` has this rate instead of the full one."""
    if not isinstance(rate, float):
        return False
    return _LOWEST_STORED_RATE <= rate < FULL_HEAD_RATE and rate == round(rate, 3)


def has_full_length(spec: Mapping[str, Any], records: Sequence[int]) -> bool:
    """Whether a head takes the usual number of steps or more, as `choose_head_rate` assumes."""
    recipe = spec["recipe"]
    steps: float = recipe.get("steps") or recipe["epochs"] * max(records) / recipe["batchSize"]
    return bool(spec["rounds"] * steps >= _HEAD_ROUNDS * _HEAD_STEPS)


def choose_tagger_rate(recipe: str, width: int | None) -> float:
    """The rate for all weights, or the recipe's own default if the model's width is unknown.

    It falls with the square of the width, to 0.0001 for BERT-base and 0.00005 for BERT-large.
    """
    if width is None:
        return RECIPES[recipe].choose_learning_rate(lora=False)
    rate = _TAGGER_RATE * min(1, _TAGGER_WIDTH / width) ** 2
    return _round_down(rate, digits=1)


def _round_down(number: float, *, digits: int) -> float:
    context = decimal.Context(prec=digits, rounding=decimal.ROUND_DOWN)
    return float(context.create_decimal(str(number)))


def _tune_openly(info: RecipeInfo, records: Sequence[int]) -> dict[str, Any]:
    if "freezeBase" in info.settings:
        return _tune_head(records)
    return _tune_tagging(records) if info.has_tags else _tune_generation(records)


def _tune_head(records: Sequence[int]) -> dict[str, Any]:
    """A small table needs as many steps as a large one, so a round counts steps, not epochs."""
    batch, fewest_epochs = 64, 5
    steps = max(_HEAD_STEPS, math.ceil(fewest_epochs * max(records) / (_HEAD_ROUNDS * batch)))
    recipe = {"freezeBase": True, "steps": steps, "batchSize": batch}
    return {
        "rounds": _HEAD_ROUNDS,
        "recipe": recipe | {"learningRate": FULL_HEAD_RATE, "schedule": "Linear"},
    }


def _tune_tagging(records: Sequence[int]) -> dict[str, Any]:
    """Three epochs on all weights, because a head alone finds few entities. Small files get more,
    or an entity that only a small participant has is not learned."""
    batch = 16
    epochs = min(1, _choose_epochs(records, batch=batch, fewest_steps=8, most_steps=20))
    recipe: dict[str, Any] = {"epochs": _round_down(epochs, digits=3), "batchSize": batch}
    recipe |= {"learningRate": _TAGGER_RATE, "schedule": "Linear", "warmup": 0.1}
    return {"rounds": 12, "recipe": recipe}


def _tune_generation(records: Sequence[int]) -> dict[str, Any]:
    """One epoch of LoRA, a few on a small file, or a brief trial on a large one."""
    rounds, batch = _GENERATION_ROUNDS, 8
    epochs = _choose_epochs(records, batch=batch, fewest_steps=4, most_steps=10)
    recipe = {"epochs": limit_epochs(epochs, rounds), "batchSize": batch}
    return {
        "rounds": rounds,
        "recipe": recipe,
        "adapters": {"aggregation": "Product", "rank": 8},
    }


def _choose_epochs(
    records: Sequence[int], *, batch: int, fewest_steps: int, most_steps: int
) -> float:
    """A round of a quarter of an epoch, unless that is too short to learn or too long for a CPU.

    With equal steps instead, a small participant would repeat its records, and count for less.
    """
    epochs = 0.25
    mean = max(1, statistics.mean(records))
    steps = epochs * mean / batch
    if fewest_steps <= steps <= 1.25 * most_steps:  # A few more steps are worth a whole epoch.
        return epochs
    return (fewest_steps if steps < fewest_steps else most_steps) * batch / mean


def _tune_shared_noise(info: RecipeInfo) -> dict[str, Any]:
    """The default rates of shared noise were tuned for 60 rounds."""
    spec: dict[str, Any] = {"rounds": 60, "strategy": {"name": "FedAdam"}}
    if "freezeBase" in info.settings:
        return spec | {"recipe": {"freezeBase": True}}
    if "cachePrefix" in info.settings:
        spec["recipe"] = {"loraLayers": 10, "cachePrefix": True}
    if info.generates:
        spec["strategy"]["learningRate"] = 0.004
        return spec | {"adapters": {"aggregation": "FrozenA", "rank": 32}}
    return spec | {"adapters": {"rank": 8}}
