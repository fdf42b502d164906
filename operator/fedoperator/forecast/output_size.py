"""Estimates the size of the weights that spec.output writes to its claim.

The tokenizer, the config and the card add some megabytes. `tests/forecast/test_output_size.py`
compares the estimate with what `fedtrain.output` writes.
"""

from dataclasses import replace

from fedoperator.api.training import TrainingSpec
from fedoperator.forecast import file_sizes, gpu_fit
from fedoperator.forecast.file_sizes import ModelSize
from fedoperator.forecast.model_shape import ModelShape

_TENSOR_TYPES = {"fp32": "F32", "bf16": "BF16"}


def includes_base(spec: TrainingSpec, model: ModelSize | None) -> bool:
    """Whether the output has the weights of a base model, which the global model lacks."""
    assert spec.output is not None
    if spec.recipe is not None and spec.recipe.freeze_base:
        return True
    if not spec.output.merge:
        return False
    if spec.adapters is not None or (model is not None and model.has_lora):
        return True
    # A script can train an adapter without spec.adapters.
    return spec.recipe is None and spec.model.base is not None


def estimate_output(
    spec: TrainingSpec, model: ModelSize | None, base: ModelShape | None
) -> int | None:
    """The bytes of the output, or None if they depend on a `model` or `base` that is not known."""
    assert spec.output is not None
    if includes_base(spec, model):
        if base is None:
            return None
        if spec.recipe is not None and spec.recipe.freeze_base:
            return _estimate_frozen(base)
        model = file_sizes.from_count(_count_merged(spec, base))
    if model is None:
        return None
    dtype = _TENSOR_TYPES[spec.output.dtype]
    return file_sizes.file_bytes(
        replace(tensor, dtype=dtype) if tensor.dtype in file_sizes.FLOATING else tensor
        for tensor in model.tensors
    )


def _count_merged(spec: TrainingSpec, base: ModelShape) -> int:
    """Merging adds no parameters, and it widens those that the training has quantized."""
    if spec.recipe is None:
        return base.count_parameters(with_head=not base.family.is_encoder)
    return base.count_parameters(with_head=gpu_fit.describe_setup(spec, spec.parties[0]).has_head)


def _estimate_frozen(base: ModelShape) -> int:
    """The base model's files are copied as they are, and a square matrix centers its features."""
    parameters = base.count_parameters(with_head=not base.family.is_encoder)
    return base.stored_bytes * parameters + 4 * base.hidden**2
