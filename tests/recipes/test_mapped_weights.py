"""With `fsdp`, a model whose weights are all trained is not copied in float32 on the host."""

from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file, save_file
from transformers import AutoModelForCausalLM, AutoModelForSequenceClassification

from fedtrain.recipes.training.loading import load_pretrained
from fedtrain.recipes.training.settings import read_tuning
from fedtrain.recipes.training.sharding import place_model
from tests.support.recipes.sft import a_model, a_tokenizer


def load(folder: Path, auto_class: Any, *, fsdp: bool) -> Any:
    torch.manual_seed(0)
    tuning = read_tuning("SFT", {"fsdp": fsdp}, lora=False)
    return load_pretrained(auto_class, folder, tuning, "a model", bf16=True, frozen=False)[0]


def list_tensors(model: Any) -> dict[str, torch.Tensor]:
    return dict(model.named_parameters()) | dict(model.named_buffers())


@pytest.mark.parametrize(
    ("auto_class", "dtype", "exact", "mapped"),
    [
        (AutoModelForCausalLM, torch.bfloat16, "model.norm.weight", True),
        (AutoModelForSequenceClassification, torch.float16, "model.norm.weight", True),
        (AutoModelForCausalLM, torch.bfloat16, "model.layers.0.mlp.up_proj.weight", False),
    ],
)
def test_mapped_weights_become_those_of_a_model_loaded_in_float32(
    tmp_path: Path, auto_class: Any, dtype: torch.dtype, exact: str, mapped: bool
) -> None:
    a_model("gemma2").to(dtype).save_pretrained(tmp_path)
    a_tokenizer().save_pretrained(tmp_path)
    tensors = load_file(file := tmp_path / "model.safetensors")
    tensors[exact] = torch.randn(tensors[exact].shape)  # which 16 bits would round
    save_file({name: one.clone() for name, one in tensors.items()}, file, {"format": "pt"})
    model = load(tmp_path, auto_class, fsdp=True)
    expected = load(tmp_path, auto_class, fsdp=False)
    matrices = {one.dtype for one in model.model.parameters() if one.ndim > 1}
    assert matrices == {dtype if mapped else torch.float32}
    place_model(model, torch.device("cpu"), sharded=False, bf16=True)
    torch.testing.assert_close(list_tensors(model), list_tensors(expected), rtol=0, atol=0)
    assert model.config.to_dict() == expected.config.to_dict()
    assert expected.dtype == torch.float32
