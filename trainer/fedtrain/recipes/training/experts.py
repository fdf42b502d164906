"""Tells when a mixture of experts would miss its load-balancing loss, which no recipe adds."""

from torch import nn

NO_BALANCING_LOSS = (
    "the model's experts or routers train without a load-balancing loss, so a few experts may "
    "come to get most tokens; use adapters with the default recipe.targetModules to freeze them, "
    "or add that loss in a script"
)


def has_trained_experts(model: nn.Module) -> bool:
    """Whether any routed expert or router learns, itself or through an adapter."""
    for layer in model.modules():
        children = dict(layer.named_children())
        if "experts" not in children:
            continue
        for name in children.keys() & {"experts", "gate", "router"}:
            if any(weight.requires_grad for weight in children[name].parameters()):
                return True
    return False
