"""Baselines can be removed from a running training, but not added or made incomparable."""

from typing import Any

import pytest

from fedoperator.api.validation import immutability, validate
from tests.support.api.mistakes.recipes import with_recipe

RECIPE = with_recipe(data={"files": ["train.*"], "holdOut": 0.1})
ADDED = f"spec.evaluation.baselines: {immutability._BASELINE_ADDED}"


def comparing(*baselines: str, **spec: Any) -> dict[str, Any]:
    return {"evaluation": {"baselines": list(baselines)}, **spec}


EDITS = (
    ({}, comparing("Initial"), ADDED),
    (comparing("Initial"), comparing("Initial", "Alone"), ADDED),
    (comparing("Initial", "Alone"), comparing("Alone"), ""),
    (comparing("Alone"), {}, ""),
    (comparing("Alone"), comparing("Alone", rounds=99), ""),
    (
        comparing("Alone", **RECIPE),
        comparing("Alone", rounds=99, **RECIPE),
        f"spec.rounds: {immutability._ROUNDS_WITH_ALONE}",
    ),
    (comparing("Alone", **RECIPE), comparing(rounds=99, **RECIPE), ""),
)


@pytest.mark.parametrize(("old", "new", "refusal"), EDITS)
def test_an_edit_must_keep_the_baselines_comparable(a_training, old, new, refusal) -> None:
    running = {**a_training(**old), "status": {"round": 1}}
    assert "".join(map(str, validate.check_training(running, a_training(**new)))) == refusal


@pytest.mark.apiserver
def test_the_api_server_refuses_the_same_edits(a_training, kubectl) -> None:
    started = ("--subresource=status", "--type=merge", '-p={"status":{"round":0}}')
    for index, (old, new, refusal) in enumerate(EDITS):
        name = f"baselines-{index}"
        assert kubectl("create", "-f", "-", document=a_training(name=name, **old))[0] == 0
        assert kubectl("patch", "fedt", name, *started)[0] == 0
        edited = a_training(name=name, **new)
        code, reply = kubectl("replace", "--dry-run=server", "-f", "-", document=edited)
        assert code == bool(refusal), reply
        assert refusal.partition(": ")[2] in reply
