"""Tests which fields of a training may change after its start, and which only while it is
suspended.
"""

import asyncio
import copy
import dataclasses
import time
from typing import Any

import pytest

from fedoperator.api.validation import validate
from tests.support.api import validation_parity
from tests.support.api.mistakes.privacy import BUDGET, SCRATCHES

FIXED = (
    "cannot be changed once the training has started; undo the change, or create a new training "
    "(use another name, or delete this one first)"
)
SUSPENDED = (
    "can change only while the training is suspended; set suspend: true with the change, then false"
)
BIGGER = {"image": "registry.example/digits:2", "command": ["torchrun", "train.py"]}


@dataclasses.dataclass(frozen=True)
class Change:
    """spec: a change of a training's spec. ours: the error messages that fedtrain's own check,
    `validate.check_training`, must return. theirs: texts that the API server's error message must
    contain.
    """

    says: str
    spec: dict[str, Any]
    ours: tuple[str, ...] = ()
    theirs: tuple[str, ...] = ()


def fixed(field: str, value: Any) -> Change:
    line = f"spec.{field}: {FIXED}"
    return Change(f"the {field}", {field: value}, (line,), (f"spec.{field}: ", FIXED))


REFUSED = (
    fixed("selection", {"fraction": 0.5}),
    fixed("strategy", {"name": "FedAvg", "normBound": 2.0}),
    fixed("weight", {"by": "Uniform"}),
    fixed("compression", {"codec": "BFloat16"}),
    Change(
        "the precision",
        {"aggregation": {"precision": "Exact"}},
        (f"spec.aggregation.precision: {FIXED}",),
        ("spec.aggregation.precision: ", FIXED),
    ),
    fixed("personalization", {"fineTune": {}}),
    fixed("model", {"claimName": "models", "path": "a.safetensors"}),
    dataclasses.replace(fixed("model", {"from": "first"}), says="the earlier training"),
    fixed("parameters", {"lr": 0.2}),
    fixed("exchange", {"size": "2Gi"}),
    fixed("seed", 1),
    fixed("optimizerState", "Keep"),
    fixed("network", {"policy": "None"}),
    *(
        dataclasses.replace(fixed("network", {name: [{"cidr": "192.0.2.0/24"}]}), says=name)
        for name in ("egress", "allPodsEgress")
    ),
    Change(
        "the trainer",
        {"trainer": BIGGER},
        (f"spec.trainer: {SUSPENDED}",),
        ("spec.trainer: ", SUSPENDED),
    ),
    Change(
        "the queue",
        {"scheduling": {"queueName": "team-a"}},
        (f"spec.scheduling: {SUSPENDED}",),
        ("spec.scheduling: ", SUSPENDED),
    ),
    Change(
        "a participant that is there",
        {"participants": [{"name": "west"}, {"name": "south", "trainer": {"nodes": 2}}]},
        (f"spec.participants[1]: south {SUSPENDED}",),
        (
            "spec.participants: ",
            ("existing participants can change only while the training is suspended"),
        ),
    ),
    Change(
        "the scratch of a participant",
        {"participants": [{"name": "north", "scratch": {"claimName": "n"}}, {"name": "south"}]},
        (f"spec.participants[0]: north {SUSPENDED}",),
        (
            "spec.participants: ",
            ("existing participants can change only while the training is suspended"),
        ),
    ),
    Change(
        "the resumption together with the trainer",
        {"suspend": False, "trainer": BIGGER},
        (f"spec.trainer: {SUSPENDED}",),
        ("spec.trainer: ", SUSPENDED),
    ),
)
ALLOWED = (
    Change("more rounds", {"rounds": 30}),
    Change("a stop", {"stop": {"metric": "loss", "target": 0.1, "mode": "Min"}, "evaluation": {}}),
    Change("the quorum", {"quorum": {"minimum": 2, "deadline": "5m"}}),
    Change("the retries", {"retries": 9}),
    Change("the quarantine", {"quarantine": {"after": 0}}),
    Change(
        "the aggregator's pods",
        {"aggregation": {"shards": 4, "resources": {"limits": {"memory": "4Gi"}}}},
    ),
    Change("the suspension", {"suspend": True}),
    Change("what is kept", {"keep": {"last": 9}, "history": 9}),
    Change(
        "the best models that are kept", {"keep": {"best": 2, "metric": "f1"}, "evaluation": {}}
    ),
    Change("a separate evaluator", {"evaluation": {"evaluator": {"name": "centre"}}}),
    Change("an evaluation", {"evaluation": {"by": "north", "every": 2}}),
    Change(
        "an added participant", {"participants": [{"name": n} for n in ("north", "south", "w")]}
    ),
    Change("a removed participant", {"participants": [{"name": "south"}]}),
    Change("one removed, one added", {"participants": [{"name": "east"}, {"name": "south"}]}),
    Change("another order", {"participants": [{"name": "south"}, {"name": "north"}]}),
    Change("the queue while suspended", {"suspend": True, "scheduling": {"queueName": "team-a"}}),
    Change("the trainer while suspended", {"suspend": True, "trainer": BIGGER}),
    Change(
        "a participant while suspended",
        {
            "suspend": True,
            "participants": [{"name": "north", "trainer": {"nodes": 2}}, {"name": "south"}],
        },
    ),
)


def each(changes: tuple[Change, ...]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("change", changes, ids=[change.says for change in changes])


def changed(document: dict[str, Any], change: Change) -> dict[str, Any]:
    return {**copy.deepcopy(document), "spec": document["spec"] | change.spec}


@each(REFUSED)
def test_a_started_training_refuses(change, a_training, started) -> None:
    old = started(a_training(parameters={"lr": 0.1}))
    assert tuple(map(str, validate.check_training(old, changed(old, change)))) == change.ours


@each(ALLOWED)
def test_a_started_training_allows(change, a_training, started) -> None:
    old = started(a_training(parameters={"lr": 0.1}))
    assert validate.check_training(old, changed(old, change)) == []


@each(REFUSED)
def test_a_training_that_has_not_started_allows_everything(change, a_training) -> None:
    old = a_training(parameters={"lr": 0.1})
    assert validate.check_training(old, changed(old, change)) == []


@pytest.fixture(scope="module")
def a_new_training(a_training, kubectl):
    """A training in the cluster that no operator has seen yet."""
    document = a_training(name="new", parameters={"lr": 0.1})
    code, reply = kubectl("create", "-f", "-", document=document)
    assert code == 0, reply
    return document


@pytest.fixture(scope="module")
def a_started_training(a_training, kubectl):
    document = a_training(name="started", parameters={"lr": 0.1})
    code, reply = kubectl("create", "-f", "-", document=document)
    assert code == 0, reply
    words = ("--subresource=status", "--type=merge", '-p={"status":{"round":0}}')
    code, reply = kubectl("patch", "fedt", "started", *words)
    assert code == 0, reply
    return document


@pytest.fixture
def replace(transport):
    """Send a change to the API server as a dry run; the function returns the API server's message,
    or None if the API server allows the change.
    """

    async def ask(document, change):
        path = f"{validation_parity.COLLECTION.format('default')}/{document['metadata']['name']}"
        stored = await transport.request("GET", path)
        return await validation_parity.change_of(transport, stored)(changed(document, change))

    return ask


@pytest.mark.apiserver
@each(REFUSED)
async def test_the_api_server_refuses_the_same(change, a_started_training, replace) -> None:
    reply = await replace(a_started_training, change)
    assert reply is not None
    for text in change.theirs:
        assert text in reply


@pytest.mark.apiserver
@each(ALLOWED)
async def test_the_api_server_allows_the_same(change, a_started_training, replace) -> None:
    assert await replace(a_started_training, change) is None


@pytest.mark.apiserver
@each(REFUSED)
async def test_the_api_server_allows_everything_before_the_start(
    change, a_new_training, replace
) -> None:
    assert await replace(a_new_training, change) is None


def with_scaffold(*names: str) -> dict[str, Any]:
    claims = [{"name": name, "scratch": {"claimName": f"{name}-scratch"}} for name in names]
    return {"strategy": {"name": "SCAFFOLD"}, "participants": claims}


KEEPS = (
    "cannot be added or removed with SCAFFOLD, because the server's control variate is the mean of "
    "theirs; undo the change, or create a new training"
)
PARTIES = (("north",), ("north", "south", "west"), ("north", "west"))


@pytest.mark.parametrize("names", PARTIES)
def test_scaffold_refuses_added_and_removed_participants(names, a_training, started) -> None:
    old = started(a_training(**with_scaffold("north", "south")))
    (problem,) = validate.check_training(old, a_training(**with_scaffold(*names)))
    assert str(problem) == f"spec.participants: {KEEPS}"
    assert validate.check_training(old, a_training(**with_scaffold("south", "north"))) == []


@pytest.mark.apiserver
def test_the_api_server_keeps_scaffolds_participants_too(a_training, kubectl) -> None:
    before = a_training(name="scaffold", **with_scaffold("north", "south"))
    assert kubectl("create", "-f", "-", document=before)[0] == 0
    words = ("--subresource=status", "--type=merge", '-p={"status":{"round":0}}')
    assert kubectl("patch", "fedt", "scaffold", *words)[0] == 0
    command = ("replace", "--dry-run=server", "--validate=strict", "-f", "-")
    for names in PARTIES:
        after = a_training(name="scaffold", **with_scaffold(*names))
        code, reply = kubectl(*command, document=after)
        assert code == 1
        assert KEEPS in reply
    after = a_training(name="scaffold", **with_scaffold("south", "north"))
    assert kubectl(*command, document=after)[0] == 0


def test_a_served_training_gets_no_second_node_even_if_suspended(a_training) -> None:
    old = a_training() | {"status": {"round": 1, "exchangeAccess": "Served"}}
    new = a_training(suspend=True, trainer=BIGGER | {"nodes": 2})
    assert [one.field for one in validate.check_training(old, new)] == ["spec.exchange.access"]
    assert validate.check_training(old | {"status": {"round": 1}}, new) == []


@pytest.mark.apiserver
@pytest.mark.parametrize(("access", "code"), [("Served", 1), ("Mounted", 0)])
def test_the_api_server_refuses_that_node_too(a_training, kubectl, access, code) -> None:
    name = access.lower()
    assert kubectl("create", "-f", "-", document=a_training(name=name))[0] == 0
    status = f'-p={{"status":{{"round":0,"exchangeAccess":"{access}"}}}}'
    assert kubectl("patch", "fedt", name, "--subresource=status", "--type=merge", status)[0] == 0
    after = a_training(name=name, suspend=True, trainer=BIGGER | {"nodes": 2})
    assert kubectl("replace", "--dry-run=server", "-f", "-", document=after)[0] == code


COMPRESSIONS = (
    ({"codec": "Int8"}, {"codec": "Int8", "block": 512}),
    ({"codec": "Int8"}, None),
    (None, {"codec": "Int8"}),
    ({"codec": "Int8"}, {"codec": "Int8", "download": "Int2"}),
)


@pytest.mark.parametrize(("before", "after"), COMPRESSIONS)
def test_the_compression_is_fixed_after_the_start(before, after, a_training, started) -> None:
    old = started(a_training(compression=before))
    (problem,) = validate.check_training(old, a_training(compression=after))
    assert str(problem) == f"spec.compression: {FIXED}"
    assert validate.check_training(old, a_training(compression=before)) == []


@pytest.mark.apiserver
@pytest.mark.parametrize(("before", "after"), COMPRESSIONS)
def test_the_api_server_keeps_the_compression_too(before, after, a_training, kubectl) -> None:
    name = f"travels-{COMPRESSIONS.index((before, after))}"
    assert kubectl("create", "-f", "-", document=a_training(name=name, compression=before))[0] == 0
    words = ("--subresource=status", "--type=merge", '-p={"status":{"round":0}}')
    assert kubectl("patch", "fedt", name, *words)[0] == 0
    command = ("replace", "--dry-run=server", "-f", "-")
    code, reply = kubectl(*command, document=a_training(name=name, compression=after))
    assert code == 1
    assert f"spec.compression: Invalid value: {FIXED}" in reply
    code, reply = kubectl(*command, document=a_training(name=name, compression=before, retries=5))
    assert code == 0, reply


PRIVATE: dict[str, Any] = {"privacy": BUDGET, **SCRATCHES}
ROUNDS = (
    "cannot be changed once the training has started, because the noise for privacy.budget "
    "depends on it; undo the change, or create a new training"
)
OTHER_BUDGETS = (
    ({**PRIVATE, "rounds": 4}, f"spec.rounds: {ROUNDS}"),
    ({**PRIVATE, "privacy": {"budget": {"epsilon": 8, "delta": 1e-5}}}, f"spec.privacy: {FIXED}"),
    (SCRATCHES, f"spec.privacy: {FIXED}"),
)


@pytest.mark.promise
def test_a_budget_and_its_rounds_are_fixed_after_the_start(a_training, started) -> None:
    old = started(a_training(**PRIVATE))
    for spec, line in OTHER_BUDGETS:
        (problem,) = validate.check_training(old, a_training(**spec))
        assert str(problem) == line
    assert validate.check_training(old, a_training(**PRIVATE, retries=5)) == []


@pytest.mark.promise
@pytest.mark.apiserver
def test_the_api_server_keeps_the_budget_and_its_rounds_too(a_training, kubectl) -> None:
    assert kubectl("create", "-f", "-", document=a_training(name="private", **PRIVATE))[0] == 0
    words = ("--subresource=status", "--type=merge", '-p={"status":{"round":0}}')
    assert kubectl("patch", "fedt", "private", *words)[0] == 0
    command = ("replace", "--dry-run=server", "-f", "-")
    for spec, line in OTHER_BUDGETS:
        code, reply = kubectl(*command, document=a_training(name="private", **spec))
        assert code == 1
        assert line.replace(": ", ": Invalid value: ") in reply
    assert kubectl(*command, document=a_training(name="private", **PRIVATE, retries=5))[0] == 0


FREE_VALUES = (
    Change("a renamed parameter", {"parameters": {"learningRate": 0.1}}),
    Change("another parameter", {"parameters": {"lr": 0.1, "b": 1}}),
    Change("a parameter less", {"parameters": {}}),
    Change("a switch that becomes a number", {"parameters": {"lr": True}}),
)


@each(FREE_VALUES)
def test_a_changed_parameter_is_refused(change, a_training, started) -> None:
    old = started(a_training(parameters={"lr": 0.1}))
    (problem,) = validate.check_training(old, changed(old, change))
    assert str(problem) == f"spec.parameters: {FIXED}"


@each(FREE_VALUES)
def test_a_changed_parameter_of_a_custom_strategy_is_refused(change, a_training, started) -> None:
    strategy = {"name": "Custom", "class": "mine.Mine", "parameters": {"lr": 1}}
    old = started(a_training(strategy=strategy, aggregation={"image": "mine"}))
    new = changed(old, Change("", {"strategy": strategy | change.spec}))
    assert [str(one) for one in validate.check_training(old, new)] == [f"spec.strategy: {FIXED}"]


def test_true_is_not_the_number_one(a_training, started) -> None:
    old = started(a_training(parameters={"lr": 1}))
    (problem,) = validate.check_training(old, changed(old, FREE_VALUES[-1]))
    assert str(problem) == f"spec.parameters: {FIXED}"


def test_the_number_one_may_be_written_with_a_point(a_training, started) -> None:
    old = started(a_training(parameters={"lr": 1}))
    assert validate.check_training(old, changed(old, Change("", {"parameters": {"lr": 1.0}}))) == []


@pytest.mark.apiserver
@each(FREE_VALUES)
async def test_the_policy_refuses_what_cel_does_not_see(
    change, a_started_training, replace
) -> None:
    """In fields without a schema, CEL compares only keys that both the old and the new object
    have.
    """
    deadline = time.monotonic() + 20
    reply = await replace(a_started_training, change)
    # The API server needs seconds to apply a new admission policy, so send the change again until
    # then.
    while reply is None and time.monotonic() < deadline:
        await asyncio.sleep(0.2)
        reply = await replace(a_started_training, change)
    assert reply is not None
    assert "spec.parameters: " in reply
    assert FIXED in reply


def test_a_stored_training_of_another_schema_can_be_repaired(a_training, started) -> None:
    old = started(a_training(rounds="ten"))
    assert validate.check_training(old, a_training(seed=4)) == []
