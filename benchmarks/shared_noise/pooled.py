"""The limit: Opacus on all banks' records, with the best of many settings."""

import itertools
import warnings

import torch
from opacus import PrivacyEngine
from opacus.accountants.utils import get_noise_multiplier
from torch.utils.data import DataLoader, TensorDataset

from benchmarks.shared_noise.banks import BANKS, DELTA, Banks, Scores
from fedtrain.recipes.text_classification.frozen import FeatureHead

PLANS = ((10, 200), (4, 60), (2, 60))
"""The inverse of the sampling rate, and the number of steps."""
OPTIMIZERS = (
    *(("Adam", rate) for rate in (0.01, 0.02, 0.04)),
    *(("SGD", rate) for rate in (1.0, 2.0, 4.0)),
)


def tune(banks: Banks, epsilon: float) -> tuple[Scores, str]:
    """The scores that are best on the test set, which favors Opacus, and their settings."""
    tried = []
    for (batches, steps), (kind, rate) in itertools.product(PLANS, OPTIMIZERS):
        head = _train(banks, epsilon, (batches, steps), kind, rate)
        settings = f"{steps} steps of {kind} at {rate:g}, sampling 1/{batches}"
        tried.append((banks.score([head] * len(BANKS)), settings))
    return max(tried, key=lambda one: one[0].all_labels[0])


def _train(
    banks: Banks, epsilon: float, plan: tuple[int, int], kind: str, rate: float
) -> FeatureHead:
    warnings.simplefilter("ignore")  # about Opacus's generator, and the first layer's hook
    (batches, steps), head = plan, banks.create_head()
    noise = get_noise_multiplier(
        target_epsilon=epsilon,
        target_delta=DELTA,
        sample_rate=1 / batches,
        steps=steps,
        accountant="rdp",
    )
    # The layer's inputs never change, and clipping then needs no gradient for each record.
    layer, head.linear = head.linear, torch.nn.Identity()
    inputs, head.linear = head(banks.features), layer
    momentum = {"momentum": 0.9} if kind == "SGD" else {}
    engine, size = PrivacyEngine(accountant="rdp"), -(-len(inputs) // batches)
    model, optimizer, criterion, _ = engine.make_private(
        module=layer,
        optimizer=getattr(torch.optim, kind)(layer.parameters(), lr=rate, **momentum),
        criterion=torch.nn.CrossEntropyLoss(),
        data_loader=DataLoader(TensorDataset(inputs), batch_size=size),
        noise_multiplier=noise,
        max_grad_norm=1.0,
        grad_sample_mode="ghost",
    )
    for _ in range(steps):
        drawn = torch.rand(len(inputs)) < 1 / batches  # as its loader would, but much faster
        optimizer.zero_grad()
        criterion(model(inputs[drawn]), banks.targets[drawn]).backward()
        optimizer.step()
    assert epsilon - 0.02 < engine.get_epsilon(DELTA) <= epsilon
    return head
