"""Attention in blocks gives what torch's kernel gives, which stays in use for anything unusual."""

from unittest import mock

import pytest
import torch
from transformers import AttentionInterface
from transformers.integrations.sdpa_attention import sdpa_attention_forward

from fedtrain.recipes.training import cpu_attention
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.runner import ModelRunner
from generate.model_families import FAMILIES
from tests.support.recipes.families import save_family
from tests.support.recipes.lean_steps import VariedSFT, count_lean_calls
from tests.support.recipes.packed_steps import make_records
from tests.support.recipes.parts import build_recipe
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough

TOKENS = 21
POSITIONS = torch.arange(TOKENS)
CAUSAL = (POSITIONS[:, None] >= POSITIONS)[None, None]
SAME_RECORD = POSITIONS[:, None] // 6 == POSITIONS // 6


@pytest.fixture(autouse=True)
def blocks(monkeypatch):
    """Notes the calls of `BlockAttention`, on any CPU, and gives short rows several blocks."""
    monkeypatch.setattr(torch.cpu, "_is_amx_tile_supported", lambda: False)
    monkeypatch.setattr(cpu_attention, "_BLOCK", 8)
    function = cpu_attention.BlockAttention
    with mock.patch.object(function, "apply", wraps=function.apply) as calls:
        yield calls


def a_layer(groups=1):
    layer = torch.nn.Module()
    layer.is_causal, layer.num_key_value_groups = True, groups
    cpu_attention.use_blocks(layer)
    return layer


def draw_inputs(groups=1, *, keys=TOKENS, value_size=16):
    torch.manual_seed(0)
    shapes = (2, TOKENS, 2 * groups, 16), (2, keys, 2, 16), (2, keys, 2, value_size)
    return [torch.randn(shape).bfloat16().transpose(1, 2) for shape in shapes]


def attend(layer, inputs, mask=None, **options):
    with torch.autocast("cpu", torch.bfloat16):
        return AttentionInterface()["sdpa"](layer, *inputs, mask, **options)[0]


def check_against_float32(layer, inputs, mask=None, **options):
    inputs = [one.float().requires_grad_() for one in inputs]
    found = attend(layer, inputs, mask, **options)
    expected, _ = sdpa_attention_forward(layer, *inputs, mask, **options)
    upstream = torch.randn(expected.shape)
    results = [[one, *torch.autograd.grad(one, inputs, upstream)] for one in (found, expected)]
    for own, right in zip(*results, strict=True):
        assert own.float().dist(right) < 0.015 * right.norm()


MASKS = {
    "none": None,
    "padding": CAUSAL & (torch.tensor([TOKENS, 5]).view(2, 1, 1, 1) > POSITIONS),
    "sliding window": CAUSAL.triu(-4),
    "packed records": CAUSAL & SAME_RECORD,
    "shared prefix": CAUSAL & (SAME_RECORD | (POSITIONS < 3)),
}


@pytest.mark.parametrize("groups", [1, 3])
@pytest.mark.parametrize("mask", MASKS)
def test_the_output_and_the_gradients_are_those_of_float32(blocks, mask, groups):
    inputs = draw_inputs(groups, value_size=12)
    check_against_float32(a_layer(groups), inputs, MASKS[mask], scaling=0.3, dropout=0.0)
    assert blocks.called


def test_a_large_bias_in_the_keys_costs_no_precision(blocks):
    query, key, value = draw_inputs()
    check_against_float32(a_layer(), [query, key + 100, value])
    assert blocks.called


UNUSUAL = {
    "dropout": {"dropout": 0.1},
    "soft cap": {"softcap": 30.0},
    "sinks": {"s_aux": torch.zeros(2)},
    "position bias": {"position_bias": torch.zeros(1, 2, TOKENS, TOKENS)},
    "an encoder": {"is_causal": False},
    "looking ahead": {"mask": CAUSAL | SAME_RECORD},
    "padding on the left": {"mask": CAUSAL & (POSITIONS > 2)},
    "an additive mask": {"mask": CAUSAL.float()},
    "one mask for all queries": {"mask": CAUSAL[:, :, :1]},
    "other keys": {"inputs": draw_inputs(keys=30)},
}


@pytest.mark.parametrize("case", UNUSUAL)
def test_anything_unusual_is_left_to_transformers(blocks, case):
    with mock.patch.object(cpu_attention, "sdpa_attention_forward") as library:
        attend(a_layer(), **{"inputs": draw_inputs(), **UNUSUAL[case]})
    assert library.called
    assert not blocks.called


def test_so_are_evaluations_float32_long_rows_and_cpus_with_amx(blocks, monkeypatch):
    inputs = draw_inputs()
    attend(a_layer().eval(), inputs)
    AttentionInterface()["sdpa"](a_layer(), *(one.float() for one in inputs), None)
    with mock.patch.object(cpu_attention, "_LONGEST", TOKENS - 1):
        attend(a_layer(), inputs)
    monkeypatch.setattr(torch.cpu, "_is_amx_tile_supported", lambda: True)
    attend(a_layer(), inputs)
    assert not blocks.called


def test_the_backward_pass_keeps_no_scores():
    inputs, sizes = [one.requires_grad_() for one in draw_inputs()], []
    with torch.autograd.graph.saved_tensors_hooks(lambda one: sizes.append(one.numel()), id):
        attend(a_layer(), inputs)
    assert sum(sizes) == sum(one.numel() for one in inputs)


def differentiate(folder, *, fit, bf16=True, **parameters):
    """The gradient of some padded records."""
    torch.manual_seed(0)
    recipe = build_recipe(VariedSFT, folder, rank=4, bf16=bf16, **parameters)
    runner, records = ModelRunner(recipe, bf16=bf16), make_records()
    if fit:
        runner.fit_training(records, recipe.settings, has_moments=False)
    model = recipe.model.train()
    runner.sum_losses(model, recipe.objective.collate(records)).backward()
    return torch.cat([one.grad.flatten() for one in model.parameters() if one.grad is not None])


@pytest.mark.parametrize(
    "family",
    [
        pytest.param(one, id=one.architecture, marks=() if one is FAMILIES[0] else for_release)
        for one in FAMILIES
    ],
)
def test_a_family_stays_about_as_close_to_float32(tmp_path, family):
    save_family(family, tmp_path)
    exact = differentiate(tmp_path, fit=False, bf16=False)
    plain, found = (differentiate(tmp_path, fit=fit) for fit in (False, True))
    assert found.dist(exact) < 2 * plain.dist(exact)


def test_recomputed_activations_give_the_same_gradient(tmp_path, blocks):
    save_family(FAMILIES[0], tmp_path)
    kept, calls = differentiate(tmp_path, fit=True), blocks.call_count
    assert torch.equal(differentiate(tmp_path, fit=True, gradientCheckpointing=True), kept)
    assert blocks.call_count == 3 * calls > 0


@pytest.mark.promise
@pytest.mark.parametrize("has_budget", [True, False])
def test_a_training_with_a_budget_keeps_its_layers(tmp_path, monkeypatch, blocks, has_budget):
    a_layer()  # Another model in this process makes no difference.
    monkeypatch.setattr(TaskContext, "has_budget", has_budget)
    save_family(FAMILIES[0], tmp_path)
    with count_lean_calls() as lean:
        differentiate(tmp_path, fit=True)
    assert {blocks.called, *map(bool, lean.values())} == {not has_budget}
