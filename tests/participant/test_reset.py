"""Before each round, fedtrain restores the model's modes and the optimizers as the script made
them.
"""

import gc
import subprocess
import sys

import pytest
import torch
from torch import nn

from fedtrain.participant.reset import InitialState


def a_model() -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Linear(8, 1))


def trained(model: nn.Module, optimizer: torch.optim.Optimizer) -> None:
    model(torch.randn(4, 4)).sum().backward()
    optimizer.step()


def test_modes_and_gradients_are_those_that_the_script_had() -> None:
    model = a_model()
    model[2].eval()
    model[0].weight.requires_grad_(False)
    beginning = InitialState([model], multi_round=True)
    model.eval()
    model.requires_grad_(True)
    trained(model, torch.optim.SGD(model.parameters(), lr=0.1))
    beginning.restore()
    assert [part.training for part in model] == [True, True, False]
    assert [p.requires_grad for p in model.parameters()] == [False] + [True] * 5
    assert all(p.grad is None for p in model.parameters())


def test_an_optimizer_that_was_not_passed_to_rounds_starts_over_with_its_schedule() -> None:
    model = a_model()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
    schedule = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    scaler = torch.amp.GradScaler("cpu", init_scale=8.0)
    scaler.scale(torch.ones(()))
    beginning = InitialState([model], multi_round=True)
    trained(model, optimizer)
    schedule.step()
    scaler.update(2.0)
    beginning.restore()
    assert not optimizer.state
    assert optimizer.param_groups[0]["lr"] == 0.1
    assert schedule.last_epoch == 0
    assert scaler.get_scale() == 8.0


def test_a_frozen_heap_hides_no_schedule_and_stays_frozen() -> None:
    model = a_model()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    schedule = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    gc.collect()
    gc.freeze()  # the session's heap is frozen already, and tests/conftest.py unfreezes it
    beginning = InitialState([model], multi_round=True)
    trained(model, optimizer)
    schedule.step()
    beginning.restore()
    assert (optimizer.param_groups[0]["lr"], schedule.last_epoch) == (0.1, 0)
    assert not any(one is schedule for one in gc.get_objects())


def test_the_earlier_state_of_an_optimizer_is_restored() -> None:
    model = a_model()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
    trained(model, optimizer)
    momentum = optimizer.state[model[0].weight]["momentum_buffer"].clone()
    beginning = InitialState([model], multi_round=True)
    for _ in range(2):
        trained(model, optimizer)
        beginning.restore()
        assert torch.equal(optimizer.state[model[0].weight]["momentum_buffer"], momentum)


def test_the_optimizer_of_another_model_is_left_alone() -> None:
    model, other = a_model(), a_model()
    optimizer = torch.optim.SGD(other.parameters(), lr=0.1, momentum=0.9)
    beginning = InitialState([model], multi_round=True)
    trained(other, optimizer)
    beginning.restore()
    assert optimizer.state


def test_a_model_that_was_converted_in_inference_mode_trains_again() -> None:
    model = a_model()
    beginning = InitialState([model], multi_round=False)
    with torch.inference_mode():
        model.bfloat16()
        model.float()
    beginning.restore()
    trained(model, torch.optim.SGD(model.parameters(), lr=0.1))
    assert not any(t.is_inference() for t in (*model.parameters(), *model.buffers()))


@pytest.mark.promise
def test_a_private_task_finds_the_buffers_where_the_script_has_moved_the_model():
    model = torch.nn.Linear(2, 2)
    model.register_buffer("shift", torch.zeros(2), persistent=False)
    beginning = InitialState([model], multi_round=False)
    beginning.forget_records(None)
    model.double()
    model.shift += 1
    beginning.forget_records(None)
    assert (model.shift.dtype, model.shift.tolist()) == (torch.float64, [0, 0])


FROZEN_IMPORTS = """
import gc
from fedtrain.common.short_process import import_quickly

class Thing: ...

with import_quickly():
    from fedtrain.participant.reset import _find_instances
    of_library = Thing()
own = Thing()
assert _find_instances(Thing) == [own]
others = [[] for _ in range(1000)]
gc.freeze()
assert own in _find_instances(Thing)
"""


@pytest.mark.release
def test_the_search_skips_frozen_imports_but_not_what_is_frozen_later():
    subprocess.run([sys.executable, "-c", FROZEN_IMPORTS], check=True, timeout=300)
