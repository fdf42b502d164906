"""Participants and key holders refuse what would be unsound, whatever task a coordinator writes."""

from dataclasses import replace

import pytest
import torch
from torch import nn

from fedtrain import rounds
from fedtrain.aggregation import masked_sum
from fedtrain.contract import Role, gathered_folder
from fedtrain.errors import FedtrainError
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.roster import Roster
from fedtrain.models.factory import create_weights
from fedtrain.participant.exchange_store import Store
from fedtrain.participant.publishing.submission import Submission
from fedtrain.participant.task_source import TaskSource
from fedtrain.privacy import ledger
from tests.support.privacy.hospital import classify, records, small_model
from tests.support.privacy.sharing import script

pytestmark = pytest.mark.promise


def refuse(federation, run, *, charged=False, **changes):
    """The reason for which north refuses, without sending anything."""
    with pytest.raises(FedtrainError) as caught:
        federation.take_part("north", run, **changes)
    assert federation.list_sent() == []
    assert len(ledger.read(federation.scratch("north")).shared) == charged
    return caught.value.reason


class Adapted(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.ModuleDict(
            {"lora_A": nn.Linear(4, 1, False), "lora_B": nn.Linear(1, 2, False)}
        )

    def forward(self, x):
        return self.layer["lora_B"](self.layer["lora_A"](x))


TASKS = {
    "a kept optimizer": ({"optimizer_state": "Keep"}, "BudgetUnsupported"),
    "excluded layers": ({"exclude": ("*lora_A*",)}, "BudgetUnsupported"),
    "included layers": ({"include": ("*",)}, "BudgetUnsupported"),
    "Ditto": ({"pull": 0.1}, "BudgetUnsupported"),
    "a codec": ({"codec": {"name": "Int8"}}, "BudgetUnsupported"),
    "a proximal term": ({"proximal": 0.1}, "BudgetUnsupported"),
    "SCAFFOLD": ({"strategy": "SCAFFOLD"}, "BudgetUnsupported"),
    "Product": ({"adapters": {"aggregation": "Product"}}, "BudgetUnsupported"),
    "own ranks": ({"adapters": {"aggregation": "Factors", "ranks": {"a": 1}}}, "BudgetUnsupported"),
    "no budget": ({"budget": None}, "BadTask"),
    "no roster": ({"roster": None}, "BadTask"),
    "no masks": ({"sealing": None}, "RosterMismatch"),
    "another roster": ({"roster": "0" * 32}, "RosterMismatch"),
    "a round too many": ({"number": 4}, "BudgetSpent"),
    "round 1.0": ({"round": 1.0}, "BudgetSpent"),
    "round true": ({"round": True}, "BudgetSpent"),
}


@pytest.mark.parametrize(("changes", "reason"), TASKS.values(), ids=TASKS)
def test_a_participant_refuses_an_unsound_task(sharing, changes, reason):
    run = script(build=Adapted)
    assert refuse(sharing(initial=run), run, **changes) == reason


@pytest.mark.parametrize("holders", [2, 3])
def test_a_participant_refuses_a_roster_that_was_not_made_for_shared_noise(sharing, holders):
    federation = sharing()
    keys = [identity.key for identity in federation.identities.values()]
    federation.roster = Roster.from_keys([key.public for key in keys], federation.names[:holders])
    folder = federation.folder / "identities" / "north"
    write_identity(ParticipantIdentity(keys[0], federation.roster), folder)
    assert refuse(federation, script()) == "RosterMismatch"


def write_script(*, before=lambda *_: None, during=lambda *_: None, trains=True):
    def run():
        model = small_model()
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        for rnd in rounds(model, optimizer=optimizer):
            before(rnd, model, optimizer)
            if trains:
                net, private, loader = rnd.private(model, optimizer, records(3), patients=None)
                for record in loader:
                    classify(net, record).backward()
                    during(rnd, model, optimizer)
                    private.step()
            rnd.submit(samples=3)

    return run


def add_stranger(rnd, model, optimizer):
    optimizer.add_param_group({"params": [nn.Parameter(torch.ones(1))]})


def step_by_hand(rnd, model, optimizer):
    model[0].weight.data -= model[0].weight.grad


SCRIPTS = {
    "keeps a state": ({"during": lambda rnd, *_: rnd.state.update(n=1)}, "BudgetUnsupported"),
    "trains what is not exchanged": ({"before": add_stranger}, "ModelUnsupported"),
    "steps its optimizer": ({"during": lambda *given: given[2].step()}, "ChangedOutsideBudget"),
    "steps by hand": ({"during": step_by_hand}, "ChangedOutsideBudget"),
    "does not train privately": ({"trains": False}, "BudgetNotUsed"),
}


@pytest.mark.parametrize(("given", "reason"), SCRIPTS.values(), ids=SCRIPTS)
def test_a_script_that_builds_on_its_gradients_sends_nothing(sharing, given, reason):
    assert refuse(sharing(), write_script(**given), charged="during" in given) == reason


def test_batch_norm_is_also_refused_in_a_step_without_a_pass(sharing):
    def run():
        norm = nn.BatchNorm1d(2, affine=False).eval()
        norm._non_persistent_buffers_set |= set(norm._buffers)  # masks cannot hide buffers
        model = nn.Sequential(small_model(), norm)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        for rnd in rounds(model, optimizer=optimizer):
            _, _, loader = rnd.private(model, optimizer, records(3), patients=None)
            model.train()
            loader.steps.finish()  # all that a recipe does if nobody is drawn
            rnd.submit(samples=3)

    assert refuse(sharing(initial=run), run) == "ModelUnsupported"


@pytest.mark.parametrize("role", [Role.INIT, Role.OPEN, Role.PREPARE])
def test_a_resident_script_refuses_a_role_that_would_pass_the_limit(sharing, monkeypatch, role):
    federation = sharing()
    ledger.set_limit(federation.scratch("north"), 8, 1e-5)
    plain = {"budget": None, "shared_noise": None}
    later = federation.train_task("north", attempt=2, role=role, **plain)
    tasks = [federation.train_task("north"), later]
    monkeypatch.setattr(TaskSource, "is_resident", True)
    monkeypatch.setattr(TaskSource, "tasks", lambda _: iter(tasks))
    with pytest.raises(FedtrainError) as caught:
        federation.take_part("north", script())
    assert caught.value.reason == "BadTask"
    assert not (federation.root / later.output).exists()


def two_layers(tie=lambda *_: None):
    model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4))
    tie(*model)
    return model


def test_a_gradient_cannot_be_asked_for_twice_under_two_names(sharing):
    def tie(first, second):
        second.weight = first.weight

    federation = sharing(initial=script(build=two_layers))
    assert refuse(federation, script(build=lambda: two_layers(tie))) == "SchemaMismatch"


def test_two_parameters_cannot_add_their_gradients_to_one_tensor(sharing):
    def tie(first, second):
        second.weight.data = first.weight.data

    run = script(build=lambda: two_layers(tie))
    assert refuse(sharing(initial=run), run) == "ModelUnsupported"


def test_no_difference_of_weights_is_published_with_shared_noise(sharing):
    federation = sharing()
    federation.enter(task := federation.train_task("north"))
    store = Store(root=federation.root, task=task)
    with pytest.raises(FedtrainError) as caught:
        store.publish_update(create_weights(small_model()), Submission(samples=1, metrics={}))
    assert caught.value.reason == "BadTask"
    assert federation.list_sent() == []


def ask_holder(federation, names):
    """What north answers if it is asked to open the sum of the updates of `names`."""
    federation.gather(names, minimum=1)
    task = federation.open_task("north", ["north"])
    code, said = federation.ask("north", task)
    return said.reason if code else "Opened"


def test_a_key_holder_refuses_a_set_with_too_few_shares(sharing):
    federation = sharing(names=("north", "south", "west", "east"), minimum=4)
    for name in federation.names:
        federation.take_part(name, script())
    assert ask_holder(federation, federation.names[:3]) == "TooFewUpdates"


def freeze_a_layer():
    model = small_model()
    model[0].requires_grad_(False)
    return model


@pytest.mark.parametrize(
    ("run", "changes"),
    [(script(), {"shared_noise": {"rate": 0.99}}), (script(build=freeze_a_layer), {})],
    ids=["rates", "trained tensors"],
)
def test_a_key_holder_refuses_updates_that_do_not_add_up_to_the_noise(sharing, run, changes):
    federation = sharing()
    receipts = [federation.take_part(name, script()) for name in ("north", "south")]
    assert federation.take_part("west", run, **changes).bound == receipts[0].bound
    assert ask_holder(federation, federation.names) == "TasksDiffer"


@pytest.mark.thorough
@pytest.mark.parametrize("number", [1, 1.0, True])
def test_a_key_holder_opens_one_attempt_however_the_round_is_written(sharing, number):
    federation = sharing()
    for name in federation.names:
        federation.take_part(name, script())
    assert ask_holder(federation, federation.names) == "Opened"
    federation.take_part("west", script(), attempt=2)
    candidates = (("north", 1), ("south", 1), ("west", 2))
    task = federation.aggregate_task(Role.GATHER, gathered_folder(1, 2), 1, candidates=candidates)
    masked_sum.sum_masked_updates(task, federation.root, threads=1)
    task = replace(federation.open_task("north", ["north"], attempt=2, n=2), round=number)
    code, said = federation.ask("north", task)
    assert code != 0
    assert said.reason == "SetChanged"
