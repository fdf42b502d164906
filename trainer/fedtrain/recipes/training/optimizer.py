"""The recipes' optimizer: AdamW (Loshchilov and Hutter 2019), without weight decay."""

import torch

USUAL_EPS = 1e-8


def create_optimizer(model: torch.nn.Module, eps: float = USUAL_EPS) -> torch.optim.AdamW:
    """The optimizer for a model that is on its device; each step sets the learning rate."""
    trained = [weight for weight in model.parameters() if weight.requires_grad]
    # A checkpoint resumes only with as many groups as it was saved with, which is two.
    groups: list[dict[str, object]] = [{"params": trained}, {"params": []}]
    return torch.optim.AdamW(groups, betas=(0.9, 0.999), eps=eps, weight_decay=0.0, fused=True)


def set_learning_rate(optimizer: torch.optim.Optimizer, rate: float) -> None:
    for group in optimizer.param_groups:
        group["lr"] = rate
