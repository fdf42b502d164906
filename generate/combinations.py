"""Writes the table of settings that work together, by validating each combination."""

from typing import Any

import yaml

from fedoperator.api import API_VERSION
from fedoperator.api.training import KIND
from fedoperator.api.validation.validate import check_training
from generate.text import table

Spec = dict[str, Any]

_BUDGET = "privacy: {budget: {epsilon: 3, delta: 0.00001}}"
_HOLDERS = f"privacy: {{roster: {'a' * 32}, keyHolders: [a, b]}}"
_PRODUCT = "adapters: {aggregation: Product, rank: 8}"
_COLUMNS = {
    "A budget with local noise": [_BUDGET],
    "Shared noise": [_BUDGET, _HOLDERS, "privacy: {noise: Shared}, strategy: {name: FedAdam}"],
    "Secure aggregation": [_HOLDERS, "strategy: {normBound: 1}, weight: {by: Uniform}"],
    "`Product`": [_PRODUCT],
}
_ROWS = {
    "FedAvg, FedProx": "strategy: {name: FedProx}",
    "FedAdam, FedYogi": "strategy: {name: FedAdam}",
    "DiLoCo, FedAvgM, FedAdagrad": "strategy: {name: DiLoCo}",
    "SCAFFOLD, FedNova": "strategy: {name: SCAFFOLD}",
    "Robust strategies, such as Median": "strategy: {name: Median}",
    "Your own strategy": "strategy: {name: Custom, class: my.Own}, aggregation: {image: own}",
    "`strategy.normBound`": "strategy: {normBound: 1}",
    "`adapters.aggregation: Product`": _PRODUCT,
    "`weight.by: Tokens`": "weight: {by: Tokens}",
    "`compression.codec: BFloat16`": "compression: {codec: BFloat16}",
    "Other codecs, which have error feedback": "compression: {codec: Int4}",
    "`compression.download`": "compression: {download: Int4}",
    "`aggregation.precision: Exact`": "aggregation: {precision: Exact}",
    "`aggregation.shards`": "aggregation: {shards: 2}",
    "`optimizerState: Keep`": "optimizerState: Keep",
    "Local layers (`exchange.exclude`)": "exchange: {exclude: [head]}",
    "`personalization.fineTune`": "personalization: {fineTune: {}}",
    "`personalization.ditto`": "personalization: {ditto: {pull: 1}}",
    "The baseline `Alone`": "evaluation: {baselines: [Alone]}",
    "`stop` or `keep.best` by participants' scores": "keep: {best: 1, metric: loss}",
    "`result: Best`": "result: Best, keep: {metric: loss}",
    "`evaluation.memorization`": "recipe: {}, evaluation: {memorization: {}}",
    "`recipe.duration`": "recipe: {duration: 1m}, weight: {by: Tokens}",
    "`recipe.headStart`": "recipe: {duration: 1m, headStart: true}, weight: {by: Tokens}",
    "`recipe.packing`, `images` or `fsdp`": "recipe: {packing: true}",
}
_COMMON = """rounds: 2, pods: Resident, trainer: {image: own}, quorum: {minimum: 3}, evaluation: {},
    model: {base: {hub: org/model}}, exchange: {claimName: exchange}"""
_RECIPE = "recipe: {name: SFT, data: {files: [a.csv], holdOut: 0.1, oneRecordPerPatient: true}}"
_SCRIPT = "trainer: {command: [python]}"

_TEXT = """\
Privacy and the adapter aggregation `Product` rule out some other settings. `fedtrain validate`
checks these and all other rules, and gives the reason and a remedy for each.

{table}
Secure aggregation needs equal weights and a `normBound`, unless the noise is shared.
SCAFFOLD allows no compression, and FedNova only `BFloat16` as its codec and no
`optimizerState: Keep`. `result: Best` rules out personalization and the baseline `Alone`.
An `evaluation.evaluator` rules out local layers, Ditto and the check of memorization, and
`recipe.freezeBase` rules out `adapters`. `recipe.duration` must be shorter than `quorum.deadline`.
The exchange volume's claim can't also hold data, a base model or a trainer's volume, because the
participants could then read each other's updates.
"""


def describe_combinations() -> str:
    for settings in [*_COLUMNS.values(), *([row] for row in _ROWS.values())]:
        problems = _list_problems(settings)
        assert not problems, f"{settings} must be valid by itself: {problems}"
    rows = []
    for title, row in _ROWS.items():
        cells = ["no" if _list_problems([*one, row]) else "**yes**" for one in _COLUMNS.values()]
        rows.append([title, *cells])
    return _TEXT.format(table=table(["Works with", *_COLUMNS], rows))


def _list_problems(settings: list[str]) -> list[str]:
    spec: Spec = {"participants": [_build_participant(name) for name in "abc"]}
    for text in [_COMMON, *settings]:
        _add_settings(spec, text)
    _add_settings(spec, _RECIPE if "recipe" in spec else _SCRIPT)
    training = {"apiVersion": API_VERSION, "kind": KIND, "metadata": {"name": "t"}, "spec": spec}
    return [str(problem) for problem in check_training(None, training)]


def _add_settings(spec: Spec, text: str) -> None:
    for field, value in yaml.safe_load(f"{{{text}}}").items():
        if isinstance(value, dict):
            spec.setdefault(field, {}).update(value)
        else:
            spec[field] = value


def _build_participant(name: str) -> Spec:
    return {
        "name": name,
        "data": {"claimName": name},
        "scratch": {"claimName": f"{name}-scratch"},
        "identity": {"secretName": name},
    }
