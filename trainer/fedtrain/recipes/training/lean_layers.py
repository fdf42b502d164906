"""Forward methods for LoRA layers and RMS norms that read and write much less memory.

Each replaces the `forward` of one layer, and calls that of the layer's class for anything unusual.
Evaluations keep that code too, so that a pod that has trained gives the same scores as a new one.
"""

import inspect
import sys
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from fedtrain import compat

_BASE_CLASSES = {
    "peft.tuners.lora.layer.Linear": "torch.nn.modules.linear.Linear",
    "peft.tuners.lora.bnb.Linear4bit": "bitsandbytes.nn.modules.Linear4bit",
}
"""PEFT's layers and what they must wrap; by name, because importing them takes seconds."""


class LoraProducts(torch.autograd.Function):
    """x W' + s (x A') B' for a frozen W. Both passes add the thin product in place."""

    @staticmethod
    def forward(
        context: Any, inputs: Tensor, a: Tensor, b: Tensor, base: Any, scale: float
    ) -> Tensor:
        a, b, weight = a.to(inputs.dtype), b.to(inputs.dtype), base.weight
        if is_quantized(base):
            outputs: Tensor = base(inputs).detach()  # A model could not change a view in place.
            context.quantization = weight.quant_state
        else:
            outputs = functional.linear(inputs, weight, base.bias)
            context.quantization = None
        thin = inputs @ a.T
        context.save_for_backward(
            inputs if context.needs_input_grad[1] else None, thin, a, b, weight
        )
        context.scale = scale
        return outputs.addmm_(thin, b.T, alpha=scale)

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        inputs, thin, a, b, weight = context.saved_tensors
        of_thin = (gradient @ b).mul_(context.scale)
        of_inputs = of_a = of_b = None
        if context.needs_input_grad[0]:
            if context.quantization is not None:
                dequantize = sys.modules["bitsandbytes.functional"].dequantize_4bit
                weight = dequantize(weight, context.quantization)
            of_inputs = (gradient @ weight.to(gradient.dtype)).addmm_(of_thin, a)
        if context.needs_input_grad[1]:
            of_a = of_thin.T @ inputs
        if context.needs_input_grad[2]:
            of_b = gradient.T @ (thin * context.scale)
        return of_inputs, of_a, of_b, None, None


def forward_lora(layer: Any, *given: Any, **options: Any) -> Any:
    if options or len(given) != 1 or not layer.training or not is_plain_lora(layer):
        return type(layer).forward(layer, *given, **options)
    (inputs,), (name,), base = given, layer.active_adapters, layer.base_layer
    a, b = layer.lora_A[name].weight, layer.lora_B[name].weight
    has_autocast = torch.is_autocast_enabled(inputs.device.type)
    dtype = torch.get_autocast_dtype(inputs.device.type) if has_autocast else a.dtype
    if inputs.dtype != dtype and (is_quantized(base) or not has_autocast):
        return type(layer).forward(layer, inputs)  # The two products have different dtypes.
    rows = inputs.to(dtype).reshape(-1, inputs.shape[-1])
    outputs = LoraProducts.apply(rows, a, b, base, layer.scaling[name])  # type: ignore[no-untyped-call, unused-ignore]
    return outputs.view(*inputs.shape[:-1], outputs.shape[-1])


def forward_norm(layer: Any, *given: Any, **options: Any) -> Any:
    if options or not layer.training:
        return type(layer).forward(layer, *given, **options)
    (inputs,), weight = given, layer.weight
    if inputs.dtype != weight.dtype or inputs.shape[-1:] != weight.shape or not inputs.numel():
        return type(layer).forward(layer, inputs)
    # Autocast would copy the input to float32, in which the kernel computes anyway.
    with torch.autocast(inputs.device.type, enabled=False):
        return functional.rms_norm(inputs, weight.shape, weight, _find_epsilon(layer))


def is_plain_lora(layer: Any) -> bool:
    """Whether PEFT's code would now only add one adapter's product to a frozen layer's."""
    base_class = _BASE_CLASSES.get(_name_class(layer))
    if base_class is None or layer.disable_adapters or layer.merged or layer.lora_variant:
        return False
    names, base = layer.active_adapters, layer.base_layer
    if len(names) != 1 or names[0] not in layer.lora_A or _name_class(base) != base_class:
        return False
    a, b, dropout = layer.lora_A[names[0]], layer.lora_B[names[0]], layer.lora_dropout[names[0]]
    return (
        all(type(factor) is nn.Linear for factor in (a, b))
        and type(dropout) is nn.Identity
        and b.bias is None
        and not base.weight.requires_grad
        and (base.bias is None or not base.bias.requires_grad)
        and not any(map(is_customized, (base, a, b, dropout)))
    )


def resembles_rms_norm(layer: Any) -> bool:
    """Whether a layer has the parts of an RMS norm. Only a trial can tell what it computes."""
    return (
        type(layer).__name__.endswith("Norm")
        and not isinstance(layer, nn.LayerNorm | nn.RMSNorm)  # These are fused already.
        and isinstance(_find_epsilon(layer), float)
        and [(name, one.ndim) for name, one in layer.named_parameters()] == [("weight", 1)]
        and not [*layer.buffers(), *layer.children()]
        and len(inspect.signature(layer.forward).parameters) == 1  # A second one is a gate.
    )


def is_customized(layer: nn.Module) -> bool:
    """Whether calling a layer runs more than the `forward` of its class."""
    return "forward" in vars(layer) or any(hooks.get(layer) for hooks in compat.MODULE_HOOKS)


def is_quantized(base: nn.Module) -> bool:
    """For the base layer of a plain LoRA layer."""
    return type(base) is not nn.Linear


def _find_epsilon(layer: nn.Module) -> Any:
    return vars(layer).get("variance_epsilon", vars(layer).get("eps"))


def _name_class(layer: object) -> str:
    return f"{type(layer).__module__}.{type(layer).__name__}"
