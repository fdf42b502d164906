"""A participant never continues silently without the state of its last accepted round."""

import json
import re
import shutil
import tempfile

import numpy as np
import pytest

from fedtrain import rounds
from fedtrain.contract import HUB_ENV, READING_KEY, SCRATCH_ENV, SCRATCH_EPHEMERAL_ENV, TRIAL_ENV
from fedtrain.distributed.collective import SingleRank
from fedtrain.errors import DataError
from fedtrain.hub import resident_client
from fedtrain.models.factory import create_weights
from fedtrain.participant.exchange_store import Store
from fedtrain.participant.publishing.submission import Submission

CHOICE = "MISSING_STATE"


def states(federation):
    return federation.scratch / "digits-0123-456/north/state"


def restore_after(federation, train, last=4):
    """Train and accept rounds 1 to `last`, then go back to the model of round 1."""
    for number in range(1, last + 1):
        train(number)
        federation.accept(number, {"north": (number, 1)})
        if number == 1:
            backup = federation.exchange.model
    federation.exchange.model = backup


def as_released(federation):
    """Versions before 0.3.0 wrote no empty state, and no mark that says otherwise."""
    for file in states(federation).glob("*/state.json"):
        document = json.loads(file.read_text())
        document.pop("always", None)
        file.write_text(json.dumps(document))
        if not document["json"]:
            shutil.rmtree(file.parent)


@pytest.fixture
def federation(federation):
    federation.begin()
    return federation


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.parametrize(("choice", "began"), [("newest", {"seen": 4}), ("none", {})])
def test_after_a_restore_the_owner_chooses_the_state(
    federation, monkeypatch, is_released, choice, began
):
    restore_after(federation, lambda number: federation.train(number, seen=number))
    if is_released:
        as_released(federation)
    # A choice that was made for another loss, or is misspelled, decides nothing.
    for given in ("", f"2:{choice}", "1:latest"):
        monkeypatch.setenv(CHOICE, given)
        with pytest.raises(DataError, match=f"{CHOICE}=1:newest .* {CHOICE}=1:none") as failed:
            federation.train(2, attempt=2)
        assert failed.value.reason == "StateMissing"
    monkeypatch.setenv(CHOICE, f"1:{choice}")
    assert federation.train(2, attempt=2, seen="lost") == began
    monkeypatch.delenv(CHOICE)
    assert federation.train(2, attempt=3) == began


def test_a_scratch_from_an_older_backup_is_noticed(federation):
    federation.train(1, seen=1)
    federation.accept(2, {"north": (2, 1)})
    with pytest.raises(DataError, match="round 2"):
        federation.train(3)


def own_layer(federation, number, attempt=1):
    """Train a model whose head stays here; return the head with which the round began."""
    model = {"w": np.zeros(4, np.float32), "head": np.zeros(1, np.float32)}
    for _ in federation.take_part(number, attempt, model=model, exclude=("head",)):
        began = float(model["head"][0])
        model["head"] += 1
    return began


def test_own_layers_continue_from_the_newest_state(federation, monkeypatch):
    restore_after(federation, lambda number: own_layer(federation, number))
    federation.perform(federation.exchange.evaluate(round=1, exclude=("head",)))
    model = {"w": np.zeros(4, np.float32), "head": np.zeros(1, np.float32)}
    with pytest.raises(DataError, match=CHOICE):
        list(rounds(model, evaluate=lambda _: {"loss": 0.0}))
    monkeypatch.setenv(CHOICE, "1:newest")
    assert own_layer(federation, 2, attempt=2) == 4


def test_own_layers_on_an_emptied_scratch_are_missed(federation, monkeypatch):
    own_layer(federation, 1)
    federation.accept(1, {"north": (1, 1)})
    shutil.rmtree(federation.scratch)
    monkeypatch.setenv(CHOICE, "1:newest")
    with pytest.raises(DataError, match="has no other state"):
        own_layer(federation, 2)
    monkeypatch.setenv(TRIAL_ENV, "1")  # a site's check always has an empty scratch
    assert own_layer(federation, 2) == 0


def test_a_participant_without_state_needs_no_choice(federation):
    restore_after(federation, federation.train)
    assert (states(federation) / "4-1/state.json").exists()
    assert federation.train(2, attempt=2) == {}


def test_a_released_scratch_without_the_state_of_a_stateless_round_keeps_working(federation):
    federation.train(1, seen=1)
    federation.accept(1, {"north": (1, 1)})
    for rnd in federation.take_part(2):
        rnd.state.clear()
    federation.accept(2, {"north": (2, 1)})
    as_released(federation)
    assert federation.train(3, seen="lost") == {}
    assert federation.train(3, attempt=2) == {}


CLAIM = r"scratch: \{claimName: north-scratch\}"


@pytest.fixture
def start_pod(monkeypatch, tmp_path):
    """Begin the next tasks in a new pod without a scratch claim."""
    monkeypatch.setattr(resident_client, "connect", lambda *_: None)  # the test gives the tasks

    def start(*, is_resident):
        monkeypatch.setenv(SCRATCH_ENV, tempfile.mkdtemp(dir=tmp_path))
        monkeypatch.setenv(SCRATCH_EPHEMERAL_ENV, "1")
        monkeypatch.setenv(HUB_ENV, "127.0.0.1:1" if is_resident else "")

    return start


def test_a_pod_of_one_round_fails_at_its_first_submit_with_a_state(
    federation, start_pod, monkeypatch
):
    start_pod(is_resident=False)
    with pytest.raises(DataError, match=CLAIM) as failed:
        federation.train(1, seen=1)
    assert failed.value.reason == "NoScratch"
    assert not list(federation.exchange.root.glob("updates/north/1/*"))
    monkeypatch.setenv(TRIAL_ENV, "1")  # a site's check never has a claim
    federation.train(1, seen=1)


def test_a_pod_of_one_round_cannot_keep_an_optimizer(federation, start_pod):
    """The operator cannot refuse this if Kueue or a site has turned resident pods off."""
    start_pod(is_resident=False)
    store = Store(
        root=federation.exchange.root, task=federation.exchange.train(optimizer_state="Keep")
    )
    weights = create_weights({"w": np.zeros(4, np.float32)}, SingleRank(), None)
    with pytest.raises(DataError, match=f"optimizer's state .*{CLAIM}"):
        store.publish_update(weights, Submission(samples=1, metrics={}))


@pytest.mark.parametrize("is_resident", [False, True])
def test_a_script_without_state_needs_no_claim(federation, start_pod, is_resident):
    for number in (1, 2, 3):
        start_pod(is_resident=is_resident)
        assert federation.train(number) == {}
        federation.accept(number, {"north": (number, 1)})


@pytest.mark.parametrize(
    "use",
    [
        lambda state: state.get("seen", 0),
        lambda state: state["seen"],
        lambda state: "seen" in state,
        lambda state: state.update(seen=4),
        bool,
        dict,
    ],
)
def test_a_resident_pod_fails_only_after_a_loss(federation, start_pod, monkeypatch, use):
    start_pod(is_resident=True)
    federation.train(1, seen=1)
    federation.accept(1, {"north": (1, 1)})
    assert federation.train(2, seen=2) == {"seen": 1}
    federation.accept(2, {"north": (2, 1)})
    start_pod(is_resident=True)
    federation.train(3)  # a round that leaves the state alone does not hide the loss
    federation.accept(3, {"north": (3, 1)})
    for attempt in (1, 2):
        rnd = next(loop := federation.take_part(4, attempt))
        with pytest.raises(DataError, match=f"{CLAIM}.*{CHOICE}=3:none") as failed:
            use(rnd.state)
        assert failed.value.reason == "StateMissing"
        loop.close()
    monkeypatch.setenv(CHOICE, "3:none")
    assert federation.train(4, attempt=3, seen=4) == {}
    federation.accept(4, {"north": (4, 3)})
    assert federation.train(5) == {"seen": 4}


def test_a_state_on_an_emptied_claim_is_missed(federation):
    federation.train(1, seen=1)
    federation.accept(1, {"north": (1, 1)})
    shutil.rmtree(federation.scratch)
    with pytest.raises(DataError, match=f"restore .*{CHOICE}=1:none"):
        federation.train(2, seen=2)


def test_an_initial_model_of_an_older_trainer_excuses_no_loss(federation, start_pod):
    schema = federation.exchange.root / "global/0/1/schema.json"
    text, count = re.subn(rf'("{READING_KEY}": ?)\d+', r"\g<1>7", schema.read_text())
    assert count == 1
    schema.write_text(text)
    start_pod(is_resident=False)
    with pytest.raises(DataError, match=CLAIM) as failed:
        federation.train(1, seen=1)
    assert failed.value.reason == "NoScratch"

    start_pod(is_resident=True)
    federation.train(1, attempt=2, seen=1)
    federation.accept(1, {"north": (1, 2)})
    start_pod(is_resident=True)
    with pytest.raises(DataError, match=f"{CHOICE}=1:none") as failed:
        federation.train(2, seen=2)
    assert failed.value.reason == "StateMissing"


def test_a_participant_without_state_needs_no_writable_scratch(federation, capsys):
    federation.scratch.write_text("a file")
    assert federation.train(1) == {}
    assert "cannot record" in capsys.readouterr().err
