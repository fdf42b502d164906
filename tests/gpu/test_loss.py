"""On a GPU, the recipe SFT computes its loss in pieces, with the result of whole logits."""

from pathlib import Path
from typing import Any

import pytest
import torch
from torch.nn import functional
from torch.utils.checkpoint import checkpoint

from fedtrain.recipes.sft import pieces
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.training.batches import Batch, pad_records
from fedtrain.recipes.training.packing import pack_batch
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.sft import a_model, a_tokenizer

pytestmark = [pytest.mark.gpu, pytest.mark.release]

TOKENS = 4
RECORDS = [
    {"input_ids": [7, 8, 9, 4, 11, 12, 13, 2], "labels": [-100, -100, 9, 4, 11, 12, 13, 2]},
    {"input_ids": [5, 6, 20, 21, 2], "labels": [-100, 6, 20, 21, 2]},
]


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces, "_LOGITS_PER_PIECE", TOKENS * 32)


def a_recipe(folder: Path, model: Any, lora: str | None = None, device: str = "cuda") -> SFT:
    model.save_pretrained(folder)
    a_tokenizer().save_pretrained(folder)
    targets = {"targetModules": lora.split(",")} if lora else {}
    recipe = build_recipe(SFT, folder, rank=2 if lora else None, **targets)
    for name, weight in recipe.model.named_parameters():
        if "lora_B" in name:  # with zeros, lora_A would get no gradient
            torch.nn.init.normal_(weight, std=0.1)
    recipe.model.to(device)
    return recipe


def compare_with_whole_logits(recipe: SFT, batch: Batch, tolerance: float = 1e-5) -> int:
    """Check the losses and gradients, and return the most tokens whose logits existed at once."""
    model = recipe.model
    batch = {name: rows.to(model.device) for name, rows in batch.items()}
    trained = [weight for weight in model.parameters() if weight.requires_grad]
    logits = model(**{k: v for k, v in batch.items() if k != "labels"}, use_cache=False).logits
    labels = batch["labels"][:, 1:]
    expected = functional.cross_entropy(logits[:, :-1].float().mT, labels, reduction="none").sum(1)
    recipe.objective.inspect_model()
    head, sizes = model.get_output_embeddings(), []
    forward = head.forward
    head.forward = lambda states: sizes.append(states.shape[:-1].numel()) or forward(states)
    found = recipe.objective.compute_losses(model, batch)
    assert found.tolist() == pytest.approx(expected.tolist(), rel=tolerance)
    one, other = (
        torch.cat([part.ravel() for part in torch.autograd.grad(losses.sum(), trained)])
        for losses in (found, expected)
    )
    assert one.dist(other) < tolerance * other.norm()
    losses, learned, wrong = zip(*recipe.scorer.predict(batch), strict=True)
    assert list(losses) == pytest.approx(expected.tolist(), rel=tolerance)
    assert list(learned) == (labels != -100).sum(1).tolist()
    is_wrong = logits[:, :-1].argmax(2) != labels
    for positions, row, is_learned in zip(wrong, is_wrong, labels != -100, strict=True):
        assert positions == row[is_learned].nonzero()[:, 0].tolist()
    return max(sizes)


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("llama", {"tie_word_embeddings": True}),
        ("gemma2", {"final_logit_softcapping": 0.5}),
        ("cohere", {"logit_scale": 0.3, "bos_token_id": 1, "eos_token_id": 2}),
        ("granite", {"logits_scaling": 6.0}),
    ],
)
def test_pieces_keep_what_a_model_does_to_its_logits(
    tmp_path: Path, kind: str, options: dict[str, Any]
) -> None:
    recipe = a_recipe(tmp_path, a_model(kind, **options))
    assert compare_with_whole_logits(recipe, pad_records(RECORDS)) == TOKENS


@pytest.mark.filterwarnings("ignore:Setting `save_embedding_layers`")
def test_pieces_train_an_adapter_on_the_output_layer_with_packing(tmp_path: Path) -> None:
    recipe = a_recipe(tmp_path, a_model(), lora="q_proj,lm_head")
    (row,) = pack_batch(pad_records(RECORDS), size=None, tokens=20)
    assert compare_with_whole_logits(recipe, row) == TOKENS


def test_the_backward_pass_repeats_a_piece_under_autocast(tmp_path: Path) -> None:
    recipe = a_recipe(tmp_path, a_model())
    recipe.model.forward = torch.autocast("cuda", torch.bfloat16)(recipe.model.forward)
    assert compare_with_whole_logits(recipe, pad_records(RECORDS), tolerance=0.02) == TOKENS


@pytest.mark.parametrize(
    "change",
    [lambda x: x.clamp(-50, 50), lambda x: x + torch.arange(32, device=x.device) / 100],
    ids=["beyond the usual logits", "by token"],
)
def test_any_other_change_of_the_logits_keeps_them_whole(tmp_path: Path, change: Any) -> None:
    recipe = a_recipe(tmp_path, a_model())
    recipe.model.lm_head.register_forward_hook(lambda _, __, logits: change(logits))
    assert compare_with_whole_logits(recipe, pad_records(RECORDS)) == 10


@pytest.mark.parametrize("is_causal", [True, False])
def test_attention_gets_a_mask_only_if_a_token_could_see_the_padding(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_causal: bool
) -> None:
    recipe = a_recipe(tmp_path, a_model(**({} if is_causal else {"is_causal": False})))
    batch = {name: rows.cuda() for name, rows in pad_records(RECORDS).items()}
    compare_with_whole_logits(recipe, batch)
    attend, masks = functional.scaled_dot_product_attention, []

    def note_mask(*given: Any, **named: Any) -> torch.Tensor:
        masks.append(named["attn_mask"] is not None)
        return attend(*given, **named)

    monkeypatch.setattr(functional, "scaled_dot_product_attention", note_mask)
    recipe.objective.compute_losses(recipe.model, batch)
    assert masks == [not is_causal]


def test_the_cpu_computes_all_logits_at_once(tmp_path: Path) -> None:
    recipe = a_recipe(tmp_path, a_model(), device="cpu")
    assert compare_with_whole_logits(recipe, pad_records(RECORDS)) == 10


def test_pieces_can_be_part_of_a_checkpoint_as_in_a_private_pass(tmp_path: Path) -> None:
    recipe = a_recipe(tmp_path, a_model())
    compute = recipe.objective.compute_losses
    recipe.objective.compute_losses = lambda *given: checkpoint(
        compute, *given, use_reentrant=False
    )
    assert compare_with_whole_logits(recipe, pad_records(RECORDS)) == TOKENS


def test_a_row_that_learns_nothing_still_reaches_every_weight(tmp_path: Path) -> None:
    recipe = a_recipe(tmp_path, a_model())
    recipe.objective.inspect_model()
    batch = pad_records([{"input_ids": [1, 2], "labels": [-100, -100]}])
    losses = recipe.objective.compute_losses(recipe.model, {k: v.cuda() for k, v in batch.items()})
    losses.sum().backward()
    assert losses.tolist() == [0]
    assert not any(weight.grad.any() for weight in recipe.model.parameters())


def test_a_pass_needs_less_memory_than_the_logits_of_its_tokens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    words, length = 8192, 256
    monkeypatch.setattr(pieces, "_LOGITS_PER_PIECE", 16 * words)
    model = a_model()
    model.resize_token_embeddings(words, mean_resizing=False)
    recipe = a_recipe(tmp_path, model, lora="q_proj")
    recipe.objective.inspect_model()
    for record in (
        recipe.objective.make_up(2),
        recipe.objective.make_up(length),
    ):  # cuBLAS allocates in the first
        batch = {name: rows.cuda() for name, rows in pad_records([record]).items()}
        torch.cuda.reset_peak_memory_stats()
        before = torch.cuda.memory_allocated()
        recipe.objective.compute_losses(recipe.model, batch).sum().backward()
        recipe.scorer.predict(batch)
    assert torch.cuda.max_memory_allocated() - before < 4 * words * length
