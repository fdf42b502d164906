"""A script whose labels differ from the global model's neither trains nor evaluates it."""

import json
from dataclasses import replace

import numpy as np
import pytest

from fedtrain import rounds
from fedtrain.contract import TRIAL_ENV, ModelRef, Role
from fedtrain.errors import ContractError

INTENTS = ["card", "loan", "refund"]
BUDGET = {"epsilon": 3.0, "delta": 1e-5, "rounds": 2}


def a_model(labels, *, arrays=True):
    if arrays:
        return {"body": np.zeros(9, np.float32), "head": np.zeros((len(labels), 9), np.float32)}
    import torch

    return torch.nn.Linear(9, len(labels))


def a_config(labels, name="config.json"):
    # Transformers sorts the keys as texts, so "10" comes before "2".
    names = {str(number): one for number, one in enumerate(labels)}
    return {name: json.dumps({"id2label": names}, sort_keys=True)}


def begin(federation, labels, *, name="config.json", arrays=True, **task):
    federation.perform(federation.exchange.init(**task))
    assert list(rounds(a_model(labels, arrays=arrays), files=a_config(labels, name))) == []
    manifest = json.loads((federation.exchange.root / "global/0/1/manifest.json").read_text())
    federation.exchange.model = ModelRef(path="global/0/1", digest=manifest["digest"])


def work(federation, task, labels, *, name="config.json"):
    federation.perform(task)
    model = a_model(labels, arrays=task.budget is None)
    for rnd in rounds(model, files=a_config(labels, name), evaluate=lambda _: {"accuracy": 0.5}):
        rnd.submit(samples=1)
    return federation.exchange.receipt(task)


@pytest.mark.parametrize("role", [Role.TRAIN, Role.EVALUATE, Role.PERSONALIZE, Role.ALONE])
@pytest.mark.parametrize("name", ["config.json", "base_config.json"], ids=["whole", "adapter"])
def test_another_order_is_refused_in_every_role(federation, role, name):
    begin(federation, INTENTS, name=name)
    task = replace(federation.exchange.train(), role=role)
    with pytest.raises(ContractError, match=r"label 1 is 'refund'.*'loan'") as raised:
        work(federation, task, ["card", "refund", "loan"], name=name)
    assert raised.value.reason == "LabelsMismatch"
    assert "claimName" not in str(raised.value)
    assert not (federation.exchange.root / task.output).exists()


@pytest.mark.parametrize(
    ("theirs", "ours", "said"),
    [
        (INTENTS, ["card", "refund"], r"label 1 is 'refund'.*'loan'"),
        (INTENTS, ["card", "loan"], r"label 2 is missing.*'refund'"),
        (INTENTS, [*INTENTS, "tax"], r"label 3 is 'tax'.*missing"),
        (INTENTS, ["LABEL_0", "LABEL_1"], r"2 labels.* 3"),
        (["a", "A"], ["A", "a"], r"label 0 is 'A'.*'a'"),
        (list("abcdefghijk"), list("abXdefghijY"), r"label 2 is 'X'"),
    ],
)
def test_the_first_difference_is_named_instead_of_the_size_of_the_head(
    federation, theirs, ours, said
):
    begin(federation, theirs)
    with pytest.raises(ContractError, match=said) as raised:
        work(federation, federation.exchange.train(), ours)
    assert raised.value.reason == "LabelsMismatch"


def test_case_and_surrounding_space_are_no_difference(federation):
    begin(federation, INTENTS)
    assert work(federation, federation.exchange.train(), ["Card", "loan ", "REFUND"]).samples == 1


@pytest.mark.parametrize("is_ours", [True, False])
def test_labels_without_names_cannot_be_compared_and_the_log_says_so(federation, capsys, is_ours):
    unnamed = ["LABEL_0", "LABEL_1", "LABEL_2"]
    begin(federation, INTENTS if is_ours else unnamed)
    assert work(federation, federation.exchange.train(), unnamed if is_ours else INTENTS).samples
    log = capsys.readouterr().err
    assert "labels were not compared" in log
    assert "claimName" not in log


def test_labels_may_differ_only_if_the_head_stays_at_the_participant(federation):
    begin(federation, INTENTS, exclude=("head",))
    assert work(federation, federation.exchange.train(exclude=("head",)), ["yes", "no"]).samples


def test_other_local_layers_do_not_turn_the_check_off(federation):
    begin(federation, INTENTS, exclude=("body",))
    with pytest.raises(ContractError, match="label 0"):
        work(federation, federation.exchange.train(exclude=("body",)), INTENTS[::-1])


@pytest.mark.parametrize("rank", [3, 4])
def test_a_local_lora_factor_is_not_taken_for_the_head(federation, rank):
    def start(task, labels):
        factors = {"q.lora_A.weight": (rank, 9), "q.lora_B.weight": (9, rank)}
        model = a_model(labels) | {n: np.zeros(shape, np.float32) for n, shape in factors.items()}
        federation.perform(task)
        return list(rounds(model, files=a_config(labels)))

    start(federation.exchange.init(exclude=("*lora_A*",)), INTENTS)
    manifest = json.loads((federation.exchange.root / "global/0/1/manifest.json").read_text())
    federation.exchange.model = ModelRef(path="global/0/1", digest=manifest["digest"])
    with pytest.raises(ContractError, match="label 0"):
        start(federation.exchange.train(exclude=("*lora_A*",)), INTENTS[::-1])


def test_a_mismatch_of_shapes_does_not_advise_against_a_claim(federation):
    federation.begin({"w": np.zeros(4, np.float32)})
    with pytest.raises(ContractError) as raised:
        list(federation.take_part(1, model={"w": np.zeros(5, np.float32)}))
    assert (raised.value.reason, "claimName" in str(raised.value)) == ("SchemaMismatch", False)


FROM_DATA = (["card", "loan", "hiv"], ["hiv", "card", "loan", "refund"], ["card"])


@pytest.mark.promise
def test_with_a_budget_only_the_participant_learns_how_its_labels_differ(federation, capsys):
    begin(federation, INTENTS, arrays=False)
    messages = set()
    for labels in FROM_DATA:
        with pytest.raises(ContractError) as raised:
            work(federation, federation.exchange.train(budget=BUDGET), labels)
        messages.add((raised.value.reason, str(raised.value)))
    assert [reason for reason, _ in messages] == ["LabelsMismatch"]
    assert "hiv" not in capsys.readouterr().err
    (file,) = federation.scratch.rglob("labels.txt")
    assert "label 2 is 'hiv'" in file.read_text()


@pytest.mark.promise
def test_with_a_budget_an_evaluation_is_acknowledged_whatever_the_labels(federation, capsys):
    begin(federation, INTENTS, arrays=False)
    capsys.readouterr()  # the log of the initial model
    seen = set()
    for number, labels in enumerate((INTENTS, *FROM_DATA)):
        receipt = work(
            federation, federation.exchange.evaluate(budget=BUDGET, round=number), labels
        )
        seen.add((replace(receipt, round=0).to_json(), capsys.readouterr().err))
    assert len(seen) == 1
    (file,) = federation.scratch.rglob("evaluations.jsonl")
    right, wrong, *_ = map(json.loads, file.read_text().splitlines())
    assert (right["metrics"], wrong["metrics"]) == ({"accuracy": 0.5}, {})
    assert "label 2 is 'hiv'" in wrong["error"]


@pytest.mark.parametrize("make", ["train", "evaluate"])
def test_a_check_tells_the_owner_the_difference_despite_a_budget(federation, monkeypatch, make):
    begin(federation, INTENTS, arrays=False)
    monkeypatch.setenv(TRIAL_ENV, "60")
    with pytest.raises(ContractError, match="label 2 is 'hiv'"):
        work(federation, getattr(federation.exchange, make)(budget=BUDGET), FROM_DATA[0])
