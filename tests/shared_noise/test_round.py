"""With shared noise, a round is one step of DP-SGD on everybody's data."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Subset

from tests.support.privacy.hospital import FORMS, classify, records, small_model, sum_clipped
from tests.support.privacy.sharing import ADAM, SharingFederation, remove_noise, script

SPLITS = {"even": (10, 20), "uneven": (1, 4), "one site has all": (0, 0)}


@pytest.fixture
def sharing(tmp_path, monkeypatch):
    return lambda **given: SharingFederation(folder=tmp_path, patch=monkeypatch, **given)


def split(data, cuts):
    parts = np.split(np.arange(len(data)), cuts)
    return dict(
        zip(SharingFederation.names, (Subset(data, p.tolist()) for p in parts), strict=True)
    )


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("cuts", SPLITS.values(), ids=SPLITS)
def test_without_noise_rounds_are_fedadam_on_the_pooled_clipped_gradients(
    sharing, monkeypatch, form, cuts
):
    remove_noise(monkeypatch)
    budget = {"epsilon": 1000.0, "delta": 1e-5, "rounds": 3}
    federation, data, twin = sharing(budget=budget), records(30), small_model()
    parts, m, v = split(data, cuts), 0.0, ADAM["tau"] ** 2
    for number in (1, 2, 3):
        federation.run_scripts(lambda name: script(parts[name], form, steps=7), number)
        total = sum_clipped(twin, classify, DataLoader(data))
        opened = federation.read_sum(number)
        opened = np.concatenate([opened[name] for name, _ in twin.named_parameters()])
        assert opened == pytest.approx(total.numpy(), abs=1.5 / federation.share.scale + 1e-5)
        # The twin steps with the opened sum, because Adam magnifies the rounding of small values.
        total = torch.from_numpy(opened).float()
        m, v = 0.9 * m - 0.1 * total, 0.99 * v + 0.01 * total**2
        step = ADAM["learningRate"] * m / (v.sqrt() + ADAM["tau"])
        weights = nn.utils.parameters_to_vector(twin.parameters()) + step
        nn.utils.vector_to_parameters(weights, twin.parameters())
        for name, parameter in twin.named_parameters():
            found = federation.tensor(name).reshape(parameter.shape)
            assert found == pytest.approx(parameter.detach().numpy(), abs=1e-6)
