"""Python and the API server refuse the same uses of `result: Best`, and the same edits."""

import pytest

from fedoperator.api.validation import validate
from tests.support import peak
from tests.support.api import validation_parity
from tests.support.api.mistakes.privacy import BUDGET, SCRATCHES

BEST = peak.SPEC | SCRATCHES
MISTAKES = {
    "rounds: 0": {"rounds": 0},
    "needs an evaluation": {"evaluation": None},
    "needs a metric": {"keep": {}},
    "personalization.fineTune": {"personalization": {"fineTune": {}}},
    "personalization.ditto": {"personalization": {"ditto": {"pull": 0.1}}},
    "Alone": {"evaluation": {"baselines": ["Alone"]}},
    "privacy.budget": {"privacy": BUDGET, "evaluation": {"evaluator": {"name": "judge"}}},
}


def stopping(**changes) -> dict:
    return {"stop": {"metric": "accuracy", "patience": 2} | changes}


def listing(*metrics: str) -> dict:
    return {"evaluation": {"lessIsBetter": list(metrics)}}


BY_STOP = BEST | {"keep": {}} | stopping()
UNSET = BEST | {"result": None}
REFUSED = {
    "set": (UNSET, {"result": "Best"}),
    "unset": (BEST, {"result": None}),
    "keep-metric": (BEST, {"keep": {"metric": "f1"}}),
    "direction": (BEST, listing("accuracy")),
    "mode": (BEST, stopping(mode="Min")),
    "stop-metric": (BY_STOP, stopping(metric="f1")),
    "stop-of": (BY_STOP, stopping(of="Worst")),
}
EDITS = REFUSED | {
    "last": (UNSET, {"result": "Last", "keep": {"metric": "f1"}}),
    "patience": (BY_STOP, stopping(patience=5) | {"keep": {"best": 3, "metric": "accuracy"}}),
    "other-stop": (BEST, stopping(metric="f1", mode="Min", of="Worst")),
    "order": (BEST, listing("perplexity", "loss")),
}


@pytest.mark.parametrize("cause", MISTAKES)
def test_best_is_refused_with_its_reason(cause, a_training):
    spec = BEST | MISTAKES[cause]
    (problem,) = validate.check_training(None, a_training(**spec))
    assert str(problem).startswith("spec.result: ")
    assert cause in str(problem)
    assert validate.check_training(None, a_training(**spec | {"result": "Last"})) == []


@pytest.mark.apiserver
@pytest.mark.parametrize("cause", MISTAKES)
async def test_the_api_server_gives_the_same_reason(cause, a_training, transport):
    create = validation_parity.new_one(transport, "default")
    reply = await create(a_training(**BEST | MISTAKES[cause]))
    assert "spec.result" in reply
    assert cause in reply


@pytest.mark.parametrize("edit", EDITS)
def test_only_the_result_and_its_ranking_are_fixed_after_the_start(edit, a_training, started):
    spec, change = EDITS[edit]
    old, new = a_training(**spec), a_training(**spec | change)
    assert validate.check_training(old, new) == []
    fields = [str(one).partition(":")[0] for one in validate.check_training(started(old), new)]
    assert fields == (["spec.result"] if edit in REFUSED else [])


@pytest.mark.apiserver
@pytest.mark.parametrize("edit", EDITS)
def test_the_api_server_refuses_the_same_edits(edit, a_training, kubectl):
    (spec, change), name = EDITS[edit], f"result-{edit}"
    assert kubectl("create", "-f", "-", document=a_training(name=name, **spec))[0] == 0
    words = ("--subresource=status", "--type=merge", '-p={"status":{"round":0}}')
    assert kubectl("patch", "fedt", name, *words)[0] == 0
    code, reply = kubectl("replace", "-f", "-", document=a_training(name=name, **spec | change))
    assert (code != 0) == ("spec.result" in reply) == (edit in REFUSED), reply
