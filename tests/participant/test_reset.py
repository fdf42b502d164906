"""Before each round, fedtrain restores the model's modes and the optimizers as the script made
them.
"""

import torch
from torch import nn

from fedtrain.participant.putback import Beginning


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
    beginning = Beginning([model], stays=True)
    model.eval()
    model.requires_grad_(True)
    trained(model, torch.optim.SGD(model.parameters(), lr=0.1))
    beginning.put_back()
    assert [part.training for part in model] == [True, True, False]
    assert [p.requires_grad for p in model.parameters()] == [False] + [True] * 5
    assert all(p.grad is None for p in model.parameters())


def test_an_optimizer_that_was_never_handed_over_begins_anew_with_its_schedule() -> None:
    model = a_model()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
    schedule = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    scaler = torch.amp.GradScaler("cpu", init_scale=8.0)
    scaler.scale(torch.ones(()))
    beginning = Beginning([model], stays=True)
    trained(model, optimizer)
    schedule.step()
    scaler.update(2.0)
    beginning.put_back()
    assert not optimizer.state
    assert optimizer.param_groups[0]["lr"] == 0.1
    assert schedule.last_epoch == 0
    assert scaler.get_scale() == 8.0


def test_the_earlier_state_of_an_optimizer_is_restored() -> None:
    model = a_model()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
    trained(model, optimizer)
    momentum = optimizer.state[model[0].weight]["momentum_buffer"].clone()
    beginning = Beginning([model], stays=True)
    for _ in range(2):
        trained(model, optimizer)
        beginning.put_back()
        assert torch.equal(optimizer.state[model[0].weight]["momentum_buffer"], momentum)


def test_the_optimizer_of_another_model_is_left_alone() -> None:
    model, other = a_model(), a_model()
    optimizer = torch.optim.SGD(other.parameters(), lr=0.1, momentum=0.9)
    beginning = Beginning([model], stays=True)
    trained(other, optimizer)
    beginning.put_back()
    assert optimizer.state


def test_a_model_that_was_converted_in_inference_mode_trains_again() -> None:
    model = a_model()
    beginning = Beginning([model], stays=False)
    with torch.inference_mode():
        model.bfloat16()
        model.float()
    beginning.put_back()
    trained(model, torch.optim.SGD(model.parameters(), lr=0.1))
    assert not any(t.is_inference() for t in (*model.parameters(), *model.buffers()))
