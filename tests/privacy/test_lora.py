"""LoRA with a privacy budget: only the adapter gets noise, and only the adapter is sent."""

import pytest
import torch
from torch import nn

pytestmark = [pytest.mark.thorough, pytest.mark.promise]  # PEFT takes long to import


def test_only_the_adapter_gets_noise(hospital_with):
    peft = pytest.importorskip("peft")
    torch.manual_seed(0)
    base = nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, 2))
    model = peft.get_peft_model(base, peft.LoraConfig(r=2, target_modules=["0"]))
    before = {name: parameter.clone() for name, parameter in model.named_parameters()}
    hospital = hospital_with(model)
    hospital.train()
    changed = {n for n, parameter in model.named_parameters() if (parameter != before[n]).any()}
    assert len(changed) == len(hospital.update()) == 2
    assert all("lora" in name for name in changed)
