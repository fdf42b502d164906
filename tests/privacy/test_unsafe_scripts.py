"""If a script changes weights in a way that the privacy budget does not cover, fedtrain explains
why, and sends no update.
"""

import copy

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, IterableDataset

from fedtrain.contract import Role
from fedtrain.errors import ContractError, DataError
from fedtrain.privacy.budget import check_task
from fedtrain.privacy.dpsgd.mutation_check import MutationCheck
from tests.support.privacy.hospital import PATIENTS, records, train

pytestmark = pytest.mark.promise


def refused(hospital, reason, sentence, **how):
    with pytest.raises((ContractError, DataError), match=sentence) as raised:
        hospital.train(**how)
    assert raised.value.reason == reason
    assert hospital.sent() == []


def test_a_script_that_never_calls_private_sends_nothing(hospital):
    def script():
        for rnd in hospital.enter():
            optimizer = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
            train(hospital.model, optimizer, DataLoader(records(), 20))
            rnd.submit(samples=PATIENTS)

    with pytest.raises(ContractError, match=r"the script never called rnd\.private") as raised:
        script()
    assert raised.value.reason == "BudgetNotUsed"
    assert hospital.sent() == []


def second_optimizer(model):
    other = torch.optim.SGD(model[2].parameters(), lr=0.1)
    for parameter in model[2].parameters():
        parameter.grad = torch.ones_like(parameter)
    other.step()


def through_numpy(model):
    model[2].bias.detach().numpy()[0] += 1


def by_data(model):
    model[2].bias.data += 1


def new_storage(model):
    model[2].bias.data = model[2].bias.data + 1


CHANGES = [second_optimizer, through_numpy, by_data, new_storage]


@pytest.mark.thorough
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("when", ["before private", "between steps", "after the last step"])
def test_a_tensor_that_anything_else_changed_is_not_sent(hospital, change, when):
    def body(net, optimizer, loader):
        for number, (x, y) in enumerate(loader):
            optimizer.zero_grad()
            nn.functional.cross_entropy(net(x), y).backward()
            optimizer.step()
            if number == 2 and when == "between steps":
                change(net)

    def script():
        for rnd in hospital.enter():
            if when == "before private":
                change(hospital.model)
            optimizer = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
            body(*rnd.private(hospital.model, optimizer, records(), patients=None, batch=20))
            if when == "after the last step":
                change(hospital.model)
            rnd.submit(samples=PATIENTS)

    with pytest.raises(ContractError, match=r"tensor '2\.\w+' was changed outside") as raised:
        script()
    assert raised.value.reason == "ChangedOutsideBudget"
    assert len(hospital.ledger.lines) == 1, "its steps have run"
    assert hospital.sent() == []


def test_weights_that_were_changed_and_restored_between_steps_are_noticed(hospital):
    """Sharpness-aware minimisation moves weights by gradients without noise, and restores them."""

    def body(net, optimizer, loader):
        for x, y in loader:
            before = copy.deepcopy(net.state_dict())
            with torch.no_grad():
                net[0].weight += 0.1
            nn.functional.cross_entropy(net(x), y).backward()
            net.load_state_dict(before)
            optimizer.step()

    refused(hospital, "ChangedOutsideBudget", r"tensor '\d\.\w+' was changed", body=body)


def test_a_layer_without_the_private_optimizer_is_not_sent_if_it_changed(hospital):
    for rnd in hospital.enter():
        head = torch.optim.SGD(hospital.model[2].parameters(), lr=0.1)
        body = torch.optim.SGD(hospital.model[0].parameters(), lr=0.1)
        net, private, loader = rnd.private(hospital.model, body, records(), patients=None, batch=20)
        for x, y in loader:
            nn.functional.cross_entropy(net(x), y).backward()
            head.step()
            private.step()
        with pytest.raises(ContractError, match=r"tensor '2\.\w+' was changed outside"):
            rnd.submit(samples=PATIENTS)
    assert hospital.sent() == []


def own_loader(net, optimizer, loader):
    train(net, optimizer, DataLoader(records(), batch_size=20, shuffle=True))


def skips_a_batch(net, optimizer, loader):
    for number, (x, y) in enumerate(loader):
        nn.functional.cross_entropy(net(x), y).backward()
        if number != 3:
            optimizer.step()


def stops_early(net, optimizer, loader):
    for number, (x, y) in enumerate(loader):
        nn.functional.cross_entropy(net(x), y).backward()
        optimizer.step()
        if number == 3:
            break


def two_passes(net, optimizer, loader):
    for _ in range(2):
        train(net, optimizer, loader)


def two_steps(net, optimizer, loader):
    for x, y in loader:
        nn.functional.cross_entropy(net(x), y).backward()
        optimizer.step()
        optimizer.step()


def unfreezes(net, optimizer, loader):
    net[0].bias.requires_grad_(False)
    train(net, optimizer, loader)


def adds_parameters(net, optimizer, loader):
    optimizer.add_param_group({"params": [nn.Parameter(torch.ones(1))]})


def steps_without_noise_at_rate_zero(net, optimizer, loader):
    optimizer.param_groups[0]["lr"] = 0.0
    train(net, optimizer.optimizer, loader)


def schedules_by_batch(net, optimizer, loader):
    scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, total_iters=1000)
    for x, y in loader:
        nn.functional.cross_entropy(net(x), y).backward()
        optimizer.step()
        scheduler.step()


def test_a_scheduler_that_counts_the_drawn_patients_is_refused(hospital):
    how = {"body": schedules_by_batch, "microbatch": 1}
    refused(hospital, "OptimizerUnsupported", r"only `if loader\.ends_step`", **how)


@pytest.mark.parametrize("scale", [1024.0, 3e38], ids=["fits", "overflows"])
def test_a_grad_scaler_is_refused_at_the_first_batch(hospital, scale):
    def body(net, optimizer, loader):
        scaler = torch.amp.GradScaler("cpu", init_scale=scale)
        x, y = next(iter(loader))
        scaler.scale(100 * nn.functional.cross_entropy(net(x), y)).backward()
        scaler.step(optimizer)

    refused(hospital, "OptimizerUnsupported", "GradScaler", body=body)


@pytest.mark.parametrize(
    ("body", "reason", "sentence"),
    [
        (own_loader, "StepMismatch", "without a new batch; call it once for each batch of the"),
        (skips_a_batch, "StepMismatch", "a batch had no optimizer.step"),
        (stops_early, "BudgetNotUsed", "took [0-4] of 6 private steps; run the loader to its end"),
        (two_passes, "LoaderUsed", "remove the loop over epochs, and pass epochs="),
        (steps_without_noise_at_rate_zero, "ChangedOutsideBudget", "would step without noise"),
        (two_steps, "StepMismatch", "without a new batch"),
        (unfreezes, "OptimizerUnsupported", "trainable parameters changed"),
        (adds_parameters, "OptimizerUnsupported", "parameters cannot be added"),
    ],
)
def test_a_loop_that_does_not_follow_the_loader_is_refused(hospital, body, reason, sentence):
    refused(hospital, reason, sentence, body=body)


class Endless(IterableDataset):
    def __iter__(self):
        yield from iter(int, 1)


@pytest.mark.parametrize(
    ("private", "reason", "sentence"),
    [
        ({"patients": range(119)}, "BadPatients", "fewer ids"),
        ({"patients": [None] * 120}, "BadPatients", "NoneType"),
        ({"patients": [float("nan")] * 120}, "BadPatients", "NaN"),
        ({"patients": list(torch.arange(120))}, "BadPatients", "Tensor"),
        ({"patients": np.arange(120) // 3}, "BudgetUnusable", "40 people are too few"),
        ({"batch": 0}, "BudgetUnusable", "batch=0 must be 1 or more"),
        ({"epochs": 0}, "BudgetUnusable", "epochs=0 must be a positive number"),
        ({"steps": 0}, "BadSteps", "steps=0 must be a positive integer"),
        ({"steps": 2.5}, "BadSteps", "steps=2.5 must be a positive integer"),
        ({"steps": 3, "epochs": 2}, "BadSteps", "cannot be combined with epochs="),
        ({"microbatch": 0}, "BadMicrobatch", "microbatch=0 must be at least 1"),
        ({"data": Endless()}, "DataUnsupported", "Endless is not a map-style dataset"),
    ],
)
def test_unusable_arguments_are_refused_by_name(hospital, private, reason, sentence):
    refused(hospital, reason, sentence, **private)


def test_a_delta_that_one_patient_in_all_may_exceed_is_refused(hospital):
    hospital.budget["delta"] = 0.01
    refused(hospital, "BudgetUnusable", "delta 0.01 is too large for about 120 people")


def test_an_epsilon_that_no_noise_can_reach_is_refused(hospital):
    hospital.budget["epsilon"] = 1e-6
    refused(hospital, "BudgetUnusable", "epsilon 1e-06 at delta 1e-05 is too small")


@pytest.mark.parametrize(
    ("changes", "sentence"),
    [
        ({"strategy": "SCAFFOLD"}, "SCAFFOLD, which needs the steps"),
        ({"strategy": "FedNova"}, "FedNova, which needs the steps"),
        ({"pull": 0.5}, "a personal model; remove personal="),
        ({"role": Role.PERSONALIZE}, "to personalize in a resident process"),
    ],
)
def test_tasks_that_a_budget_does_not_cover_are_refused(hospital, changes, sentence):
    refused(hospital, "BudgetUnsupported", sentence, changes=changes)


@pytest.mark.parametrize(
    ("model", "sentence"),
    [("sharded", "a sharded model; use the plain"), ("personal", "a personal model; remove")],
)
def test_models_that_a_budget_does_not_cover_are_refused(hospital, model, sentence):
    task = hospital.federation.exchange.train(budget=hospital.budget)
    kinds = {"arrays": False, "sharded": False, "personal": False}
    check_task(task, **kinds)
    with pytest.raises(ContractError, match=sentence):
        check_task(task, **kinds | {model: True})


def test_arrays_are_refused(federation_of_arrays):
    with pytest.raises(ContractError, match="a model of numpy arrays; use a torch module"):
        list(federation_of_arrays())


def test_a_batch_norm_is_refused_by_name(hospital_with):
    hospital = hospital_with(nn.Sequential(nn.Linear(4, 5), nn.BatchNorm1d(5), nn.Linear(5, 2)))
    refused(hospital, "ModelUnsupported", "layer '1' is a BatchNorm1d, which mixes the records")


def test_a_batch_norm_that_is_switched_on_later_is_refused(hospital_with):
    norm = nn.BatchNorm1d(5).requires_grad_(False).eval()
    hospital = hospital_with(nn.Sequential(nn.Linear(4, 5), norm, nn.Linear(5, 2)))

    def body(net, optimizer, loader):
        net.train()
        train(net, optimizer, loader)

    refused(hospital, "ModelUnsupported", "layer '1'", body=body)


def test_a_round_of_single_records_without_any_backward_pass_is_refused(hospital):
    def body(net, optimizer, loader):
        for _ in loader:
            optimizer.step()

    refused(hospital, "GradientMissing", "backward", body=body, microbatch=1)


@pytest.mark.parametrize("name", ["0.weight", "1.running_mean"])
def test_a_change_of_a_tensor_that_is_not_exchanged_is_noticed(name):
    """The base model below an adapter is not exchanged, but every later gradient depends on it."""
    model = nn.Sequential(nn.Linear(4, 5), nn.BatchNorm1d(5), nn.Linear(5, 2))
    untouched = MutationCheck(model, lambda: {"adapter": model[2].weight})
    assert untouched.find_changed() is None
    with torch.no_grad():
        model.state_dict(keep_vars=True)[name].add_(1)
    assert untouched.find_changed() == name


def test_another_model_than_that_of_rounds_is_refused(hospital):
    for rnd in hospital.enter():
        other = copy.deepcopy(hospital.model)
        optimizer = torch.optim.SGD(other.parameters(), lr=0.1)
        with pytest.raises(ContractError, match="needs the same model that you passed"):
            rnd.private(other, optimizer, records(), patients=None)
        break


def test_a_model_in_ddp_is_refused(hospital_with, monkeypatch, tmp_path):
    store = f"file://{tmp_path}/store"
    torch.distributed.init_process_group("gloo", init_method=store, rank=0, world_size=1)
    try:
        hospital = hospital_with(DistributedDataParallel(nn.Linear(4, 2)))
        refused(hospital, "ModelUnsupported", "wrapped in DistributedDataParallel; pass the plain")
    finally:
        torch.distributed.destroy_process_group()
