"""Which masks and layers attention within records accepts, and which keep the dense mask."""

import random

import pytest
import torch
from transformers import LlamaConfig, LlamaForCausalLM, masking_utils

from fedtrain.recipes.training import attention, attention_check
from fedtrain.recipes.training.batches import RoundBatches
from fedtrain.recipes.training.packing import find_packing_obstacle
from tests.support.recipes.sft import SIZES, a_model, a_tokenizer
from tests.support.recipes.templates import CHATML, a_chat_tokenizer

LENGTHS = [6, 1, 3]
POSITIONS = torch.cat([torch.arange(length) for length in LENGTHS])[None]


def create_mask(create, records=None, **options):
    config = a_model("mistral", sliding_window=4).config
    config.attention_chunk_size = 4
    with (records or attention.RecordAttention()).replace_masks():
        states = torch.zeros(1, sum(LENGTHS), 1)
        return create(config, states, None, None, position_ids=POSITIONS, **options)


@pytest.mark.parametrize(
    ("create", "lengths", "window"),
    [
        (masking_utils.create_causal_mask, LENGTHS, None),
        (masking_utils.create_sliding_window_causal_mask, LENGTHS, 4),
        (masking_utils.create_chunked_causal_mask, [4, 2, 1, 3], None),
    ],
)
def test_the_records_and_the_window_are_read_from_the_mask(create, lengths, window):
    row = create_mask(create).row
    assert (row.lengths, row.window) == (lengths, window)
    assert masking_utils.ALL_MASK_ATTENTION_FUNCTIONS["sdpa"] is masking_utils.sdpa_mask


def test_a_model_may_slice_its_mask_and_needs_the_dense_one_only_for_a_part():
    mask = create_mask(masking_utils.create_causal_mask)
    assert mask[:, :, 0:, :] is mask
    assert torch.equal(mask[:, :, -2:, :], mask.dense[:, :, -2:, :])


@pytest.mark.parametrize(
    "pattern",
    [
        {"block_sequence_ids": torch.tensor([[-1, 0, 0, 0, -1, -1, -1, -1, -1, -1]])},
        {"and_mask_function": lambda _, __, query, key: (query - key) % 2 == 0},
    ],
)
def test_any_other_pattern_stays_a_dense_mask(pattern):
    assert isinstance(create_mask(masking_utils.create_causal_mask, **pattern), torch.Tensor)


@pytest.mark.parametrize(
    ("options", "uses_kernel"),
    [
        ({"dropout": 0.0, "softcap": None, "scaling": 0.5, "sliding_window": 4}, True),
        ({"dropout": 0.1}, False),
        ({"s_aux": torch.zeros(2)}, False),
        ({"position_bias": torch.zeros(1, 2, 10, 10)}, False),
        ({"not_invented_yet": 0}, False),
    ],
)
def test_a_layer_with_an_argument_that_we_do_not_know_keeps_the_mask(options, uses_kernel):
    records = attention.RecordAttention(attention.attend_separately)
    mask = create_mask(masking_utils.create_sliding_window_causal_mask, records)
    tensors = torch.randn(3, 1, 2, sum(LENGTHS), 8, generator=torch.Generator().manual_seed(0))
    with torch.random.fork_rng():
        found, _ = attention._attend(torch.nn.Module(), *tensors, mask, **options)
    assert (bool(records.layers), "dense" in vars(mask)) == (uses_kernel, not uses_kernel)
    expected, _ = attention._attend(torch.nn.Module(), *tensors, mask.dense, **options)
    assert torch.allclose(found, expected, atol=1e-5)


def test_a_model_whose_positions_do_not_begin_at_zero_is_not_packed():
    assert find_packing_obstacle(a_model("gpt2")) is None
    shifted = a_model("gpt2")

    def start_at_two(_, given, named):  # as RoBERTa does, unless it gets positions
        named.setdefault("position_ids", 2 + torch.arange(named["input_ids"].shape[1])[None])

    shifted.register_forward_pre_hook(start_at_two, with_kwargs=True)
    assert "other logits" in find_packing_obstacle(shifted)


@pytest.mark.parametrize(("has_words", "vocabulary"), [(True, 300), (True, 32), (False, 300)])
def test_packing_is_probed_with_a_sentence_if_the_model_can_read_it(has_words, vocabulary):
    tokenizer = a_chat_tokenizer(CHATML) if has_words else a_tokenizer()
    model, rows = LlamaForCausalLM(LlamaConfig(**SIZES | {"vocab_size": vocabulary})), []
    model.get_input_embeddings().register_forward_pre_hook(lambda _, ids: rows.extend(ids[0]))
    assert find_packing_obstacle(model, tokenizer) is None
    is_readable = has_words and vocabulary >= len(tokenizer)
    assert ["The patient" in tokenizer.decode(row) for row in rows] == [is_readable] * 2
    assert all(len(row.unique()) >= 3 for row in rows)


@pytest.mark.parametrize("seen", [128, 256, 512])
def test_the_check_finds_a_kernel_that_ignores_the_later_tiles(seen):
    def ignore_later_keys(query, key, value, row, scale):
        blocks = [(torch.arange(length) < seen).expand(length, -1) for length in row.lengths]
        mask = torch.block_diag(*blocks).tril()
        attend = torch.nn.functional.scaled_dot_product_attention
        return attend(query, key, value, mask, scale=scale).transpose(1, 2)

    sizes = {"heads": 2, "key_heads": 2, "key_size": 64, "value_size": 64}
    layer = attention.Layer(**sizes, dtype=torch.bfloat16, scale=None, has_window=False)
    cpu = torch.device("cpu")
    assert attention_check.find_problem(attention.attend_separately, layer, cpu) is None
    assert "differs" in attention_check.find_problem(ignore_later_keys, layer, cpu)


@pytest.mark.thorough
def test_the_busiest_of_eight_ranks_has_hardly_more_tokens_than_the_mean():
    draw = random.Random(0)
    lengths = [min(2000, max(16, int(300 * draw.lognormvariate(0, 0.8)))) for _ in range(3200)]
    records = [{"input_ids": [1] * length, "labels": []} for length in lengths]

    def measure_imbalance(*, balances):
        options = {"count": len(records), "batch_size": 32, "seed": 0, "balances": balances}
        ranks = [RoundBatches(records=records, rank=at, world=8, **options) for at in range(8)]
        tokens = torch.tensor([[one["attention_mask"].sum() for one in rank] for rank in ranks])
        assert tokens.sum() == sum(lengths)
        return float((tokens.amax(0) / tokens.float().mean(0)).mean())

    now, before = measure_imbalance(balances=True), measure_imbalance(balances=False)
    print(f"the busiest rank has {now:.3f} times the mean, and had {before:.3f}")
    assert now <= 1.2 < before
