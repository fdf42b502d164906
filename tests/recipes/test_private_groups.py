"""With a budget, short records share passes, in which none can change the gradient of another."""

import functools
import json
import math
import random

import numpy as np
import pytest
import torch
import transformers

from fedtrain.errors import ContractError
from fedtrain.privacy.accounting import CLIP
from fedtrain.privacy.dpsgd import mechanism
from fedtrain.recipes.data import IGNORED, DataOptions
from fedtrain.recipes.sft.prefix import find_prefix
from fedtrain.recipes.sft.prefix_cache import PrefixCache
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.text_classification.frozen import FrozenTextClassification
from fedtrain.recipes.text_classification.recipe import TextClassification
from fedtrain.recipes.token_classification.recipe import TokenClassification
from fedtrain.recipes.training import batch_invariance, private_passes
from fedtrain.recipes.training.architectures import FAMILIES
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.groups import Grouping
from fedtrain.recipes.training.packing import overwrite_prefix
from fedtrain.recipes.training.private import PrivateLoop
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.recipes.classifier import LABELS, an_encoder, save_base
from tests.support.recipes.parts import build_recipe, create_encoder
from tests.support.tiers import crossed, for_release

pytestmark = pytest.mark.promise

ENCODERS, DECODERS = ("bert", "roberta", "xlm-roberta"), ("llama", "qwen2", "qwen3")
PAD, POISON = 1, 77
CASES = [
    *crossed(ENCODERS, [TokenClassification, TextClassification], [()]),
    *crossed(DECODERS, [SFT, TokenClassification, TextClassification], [()]),
    ("bert", TextClassification, ("--multi-label",)),
    ("bert", FrozenTextClassification, ("--freeze-base",)),
]


class Steps:
    """Keeps the gradient of each record that a trainer adds, and the size of each pass."""

    def __init__(self):
        self.rows, self.sizes, self.begun = [], [], 0

    def begin_pass(self):
        self.begun += 1

    def add(self, gradients):
        self.rows += torch.cat([part.flatten(1) for part in gradients], dim=1)
        self.sizes.append(len(gradients[0]))

    def list_bits(self):
        return sorted(row.numpy().tobytes() for row in self.rows)

    def sum_clipped(self):
        total = torch.zeros_like(self.rows[0])
        mechanism.add_clipped([total], [torch.stack(self.rows)])
        return total


def a_trainer(folder, family, kind, words=(), *, config=None, rank=2, bf16=False, **parameters):
    """A rehearsed trainer, whose adapter and head have sizes that kernels treat specially."""
    options = {"vocab_size": 112, "hidden_size": 48, "intermediate_size": 80, "pad_token_id": PAD}
    options |= {"num_hidden_layers": 2, "max_position_embeddings": 34}
    if "bert" not in family:
        options |= {"num_key_value_heads": 1, "head_dim": 16, "classifier_dropout": 0.0}
    auto = transformers.AutoModelForCausalLM if kind is SFT else transformers.AutoModel
    save_base(folder, an_encoder(family, auto, **options | (config or {})))
    if kind is SFT:
        tokenizer = transformers.PreTrainedTokenizerFast.from_pretrained(folder, eos_token="w3")
        tokenizer.chat_template = "{% for m in messages %}{{ m.content }} w3 {% endfor %}"
        tokenizer.save_pretrained(folder)
    labels = [] if kind is SFT else [f"--labels={json.dumps(LABELS)}"]
    rank = None if kind is FrozenTextClassification else rank
    parameters = {"maxLength": 32} | parameters
    recipe = build_recipe(kind, folder, *labels, *words, rank=rank, bf16=bf16, **parameters)
    if kind is SFT:
        recipe.tokenizer = tokenizer
    for weight in recipe.model.parameters():
        if weight.requires_grad:  # half of a new adapter is zero, and the rest has no gradient
            torch.nn.init.normal_(weight, std=0.1)
    size = recipe.settings.micro_batch_size
    trainer = PrivateLoop(ModelRunner(recipe, micro_batch_size=size, bf16=bf16), None).passes
    trainer.rehearse(recipe.settings)
    recipe.model.train()
    return trainer


def make_records(trainer, lengths=(2, 5, 7, 7, 3, 6, 8, 11, 9, 15, 16, 31)):
    rng, recipe, records = random.Random(0), trainer.recipe, []
    for length in lengths:
        ids = [rng.choice([PAD, *range(4, 12)]) for _ in range(length)]  # texts may spell [PAD]
        labels = [rng.choice([IGNORED, 0, 1, 2]) for _ in ids[1:]] + [1]
        if isinstance(recipe, TextClassification):
            labels = [0, 2, len(LABELS)] if recipe.settings.multi_label else [rng.randrange(3)]
        records.append({"input_ids": ids, "labels": labels})
        if isinstance(recipe, FrozenTextClassification):
            records[-1]["features"] = np.array([rng.random() for _ in range(48)], np.float32)
    return records


def add(trainer, records):
    steps = Steps()
    steps.losses = torch.cat([*trainer.add_to_step(steps, records), torch.zeros(0)])
    return steps


def add_each_alone(trainer, records):
    steps = Steps()
    for record in records:
        steps.rows += add(trainer, [record]).rows
    return steps


def test_every_family_of_the_list_is_tested():
    assert {family.replace("-", "_") for family in ENCODERS + DECODERS} == set(FAMILIES)


@pytest.mark.thorough
@pytest.mark.parametrize(("family", "kind", "words"), CASES)
def test_a_gradient_is_that_of_an_ordinary_pass_and_has_the_same_bits_in_any_company(
    tmp_path, family, kind, words
):
    trainer = a_trainer(tmp_path, family, kind, words)
    records = make_records(trainer)
    together = add(trainer, records)
    assert max(together.sizes) >= 6
    assert together.begun == len(together.sizes)
    assert together.list_bits() == add_each_alone(trainer, records).list_bits()
    trainer._grouping = Grouping()
    ordinary = add(trainer, records)
    assert ordinary.sizes == [1] * len(records)
    torch.testing.assert_close(together.sum_clipped(), ordinary.sum_clipped(), atol=2e-5, rtol=0)
    torch.testing.assert_close(together.losses.sort()[0], ordinary.losses.sort()[0])


@pytest.mark.thorough
@pytest.mark.parametrize(("family", "kind"), [("bert", TextClassification), ("llama", SFT)])
@pytest.mark.parametrize("threads", [pytest.param(1, marks=for_release), 3])
def test_one_person_moves_the_sum_by_the_clipping_norm_with_any_number_of_threads(
    tmp_path, request, family, kind, threads
):
    request.addfinalizer(functools.partial(torch.set_num_threads, torch.get_num_threads()))
    torch.set_num_threads(threads)
    wide = {"num_hidden_layers": 3, "intermediate_size": 1040}
    trainer = a_trainer(tmp_path, family, kind, config=wide, rank=4)
    *others, person = make_records(trainer, [5, 6, 3, 6, 4, 2, 6, 5, 7])
    without = add(trainer, others)
    with_person = add(trainer, [person, *others])
    assert with_person.sizes == [9]
    assert set(without.list_bits()) < set(with_person.list_bits())
    moved = (with_person.sum_clipped() - without.sum_clipped()).norm()
    assert moved == pytest.approx(CLIP, abs=1e-5)


@pytest.mark.thorough
@pytest.mark.parametrize("by_position", [False, True])
def test_a_library_that_rounds_by_the_size_of_the_batch_changes_nothing(
    tmp_path, monkeypatch, request, by_position
):
    def distort(multiply):
        def multiply_by_size(left, right):
            factors = 1 + 1e-6 * (torch.arange(len(left)) % 2 if by_position else len(left) % 5)
            return (multiply(left, right).movedim(0, -1) * factors).movedim(-1, 0).contiguous()

        return multiply_by_size

    for probe in (batch_invariance._rounds_like_tile, batch_invariance._multiply_made_up):
        probe.cache_clear()
        request.addfinalizer(probe.cache_clear)
    for name in ("mm", "bmm"):
        monkeypatch.setattr(torch, name, distort(getattr(torch, name)))
    trainer = a_trainer(tmp_path, "bert", TextClassification)
    together = add(trainer, records := make_records(trainer))
    assert (max(together.sizes) == 1) == by_position
    assert together.list_bits() == add_each_alone(trainer, records).list_bits()


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("family", "fault"), crossed(["bert", "llama"], [math.nan, math.inf, MemoryError])
)
def test_a_record_that_overflows_or_fails_leaves_the_others_as_they_are(tmp_path, family, fault):
    def fail(_, given):
        if POISON in given[0]:
            raise fault

    trainer = a_trainer(tmp_path, family, TextClassification if family == "bert" else SFT)
    embedding, records = trainer.recipe.model.get_input_embeddings(), make_records(trainer)
    without = add(trainer, records)
    assert max(without.sizes) > 1
    if fault is MemoryError:
        embedding.register_forward_pre_hook(fail)
    else:
        embedding.weight.data[POISON] = fault
    odd = records[1] | {"input_ids": [POISON] * 5}
    with_odd = add(trainer, [odd, *records])
    assert set(without.list_bits()) <= set(with_odd.list_bits())
    torch.testing.assert_close(with_odd.sum_clipped(), without.sum_clipped())
    assert trainer._failures.kinds == (["MemoryError"] if fault is MemoryError else [])


def test_a_padding_token_that_is_not_a_number_does_not_show_who_is_the_longest(tmp_path):
    trainer = a_trainer(tmp_path, "bert", TextClassification)
    trainer.recipe.model.get_input_embeddings().weight.data[PAD] = math.nan
    records = [{"input_ids": [5] * length, "labels": [0]} for length in (6, 7, 8, 11, 12)]
    assert not any(row.isfinite().all() for row in add_each_alone(trainer, records).rows)
    assert not any(row.isfinite().all() for row in add(trainer, records).rows)


@pytest.mark.parametrize("name", ["hidden_dropout_prob", "attention_probs_dropout_prob"])
def test_each_record_of_a_pass_has_its_own_dropout(tmp_path, name):
    trainer = a_trainer(tmp_path, "bert", TextClassification, config={name: 0.5})
    steps = add(trainer, make_records(trainer, [7]) * 4)
    assert steps.sizes == [4]
    assert len(set(steps.list_bits())) == 4


def test_a_record_of_several_sequences_or_without_room_for_padding_has_an_ordinary_pass(tmp_path):
    trainer = a_trainer(tmp_path, "bert", TokenClassification)
    short, longest = make_records(trainer, [6, 32])
    records = [short, short | {"lengths": [3, 3]}, longest, longest, short]
    assert add(trainer, records).sizes == [2, 1, 1, 1]


ROPE = {"rope_theta": 100.0, "factor": 2.0, "original_max_position_embeddings": 8}
LONG_ROPE = {"rope_type": "longrope", "short_factor": [1.0] * 8, "long_factor": [2.0] * 8}
LLAMA_ROPE = {"rope_type": "llama3", "low_freq_factor": 1.0, "high_freq_factor": 4.0}
EXPERTS = {"num_local_experts": 2, "num_experts_per_tok": 1}
SLIDING = {"use_sliding_window": True, "sliding_window": 3, "max_window_layers": 0}


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("family", "config"),
    [
        ("llama", {"rope_parameters": ROPE | LLAMA_ROPE, "tie_word_embeddings": True}),
        ("llama", {"rope_parameters": ROPE | {"rope_type": "yarn"}, "attention_bias": True}),
        ("llama", {"rope_parameters": {"rope_type": "linear", "factor": 2.0}, "mlp_bias": True}),
        ("qwen2", SLIDING),
    ],
)
def test_options_that_keep_records_apart_share_passes(tmp_path, family, config):
    trainer = a_trainer(tmp_path, family, SFT, config=config)
    together = add(trainer, records := make_records(trainer))
    assert max(together.sizes) > 1
    assert together.list_bits() == add_each_alone(trainer, records).list_bits()
    trainer._grouping = Grouping()
    expected = add(trainer, records).sum_clipped()
    torch.testing.assert_close(together.sum_clipped(), expected, atol=2e-5, rtol=0)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("family", "options", "cause"),
    [
        ("llama", {"config": {"rope_parameters": {"rope_type": "dynamic", "factor": 2.0}}}, "rot"),
        ("llama", {"config": {"rope_parameters": ROPE | LONG_ROPE}}, "rotary"),
        ("llama", {"config": {"hidden_act": "mish"}}, "Mish"),
        ("llama", {"config": {"is_causal": False}}, "attention"),
        ("llama", {"targetModules": ["lm_head"]}, "output layer"),
        ("llama", {"targetModules": ["embed_tokens"]}, "Embedding"),
        ("llama", {"gradientCheckpointing": True}, "gradientCheckpointing"),
        ("mixtral", {"config": EXPERTS}, "Mixtral"),
        ("bert", {"config": {"is_decoder": True}}, "decoder"),
        ("bert", {"config": {"chunk_size_feed_forward": 1}}, "chunks"),
        ("bert", {"config": {"intermediate_size": 37}}, "multiple of 16"),
        ("bert", {"rank": None}, "Embedding is trained"),
        ("bert", {"bf16": True}, "float32"),
    ],
    ids=str,
)
@pytest.mark.filterwarnings("ignore:Setting `save_embedding_layers`")
def test_any_other_model_has_a_pass_for_each_record(tmp_path, capfd, family, options, cause):
    kind = TextClassification if family == "bert" else SFT
    trainer = a_trainer(tmp_path, family, kind, **options)
    assert add(trainer, make_records(trainer, [5, 5])).sizes == [1, 1]
    assert cause in capfd.readouterr().err.partition("a pass of its own")[2]


def test_no_pass_is_larger_than_the_rehearsal_or_than_micro_batch_size(tmp_path, monkeypatch):
    differentiate, shapes = private_passes.differentiate_rows, []

    def note(recipe, batch, trained):
        shapes.append(batch["input_ids"].shape)
        return differentiate(recipe, batch, trained)

    monkeypatch.setattr(private_passes, "differentiate_rows", note)
    trainer = a_trainer(tmp_path / "1", "bert", TextClassification, maxLength=25)
    add(trainer, make_records(trainer, [3] * 70 + [9, 15, 23] * 30))
    rehearsed, *real = shapes
    assert all(one.numel() <= rehearsed.numel() and one[1] <= rehearsed[1] for one in real)
    assert sum(rows for rows, _ in real) == 160
    trainer = a_trainer(tmp_path / "2", "bert", TextClassification, ["--micro-batch-size=2"])
    assert add(trainer, make_records(trainer, [5] * 5)).sizes == [2, 2, 1]


def test_without_memory_for_a_shared_pass_each_record_gets_its_own(tmp_path, monkeypatch, capfd):
    def fail(*_):
        raise MemoryError

    monkeypatch.setattr(private_passes, "differentiate_rows", fail)
    trainer = a_trainer(tmp_path, "bert", TextClassification)
    assert add(trainer, make_records(trainer, [5, 5])).sizes == [1, 1]
    assert "MemoryError" in capfd.readouterr().err


@pytest.mark.thorough
@pytest.mark.parametrize("family", [*ENCODERS, *DECODERS, "electra"])
def test_frozen_features_have_the_same_bits_in_any_company(tmp_path, family):
    config = {"num_key_value_heads": 2} if family == "electra" else {}
    trainer = a_trainer(tmp_path, family, FrozenTextClassification, config=config)
    extractor, records, sizes = trainer.recipe.extractor, make_records(trainer), []
    options = DataOptions(files=("a",), max_length=32, private=True, one_record_per_patient=True)
    create_encoder(trainer.recipe, options)
    embedding = trainer.recipe._base.get_input_embeddings()
    embedding.register_forward_pre_hook(lambda _, given: sizes.append(len(given[0])))
    together = extractor.extract_apart(records)
    assert (max(sizes) > 1) == (family != "electra")
    alone = np.concatenate([extractor.extract_apart([record]) for record in records])
    assert together.tobytes() == alone.tobytes()
    np.testing.assert_allclose(together, extractor.extract(records), atol=1e-5)


@pytest.mark.promise
def test_a_device_with_bfloat16_changes_no_bit_of_private_features(tmp_path, monkeypatch):
    monkeypatch.setattr(TaskContext, "has_budget", True)
    options = DataOptions(files=("a",), max_length=32, private=True, one_record_per_patient=True)
    features = set()
    for bf16 in (False, True):
        trainer = a_trainer(tmp_path, "bert", FrozenTextClassification, bf16=bf16)
        create_encoder(trainer.recipe, options)
        extract, records = trainer.recipe.extractor.extract_apart, make_records(trainer)
        features.add(extract(records).tobytes())
        features.add(np.concatenate([extract([record]) for record in records]).tobytes())
    assert len(features) == 1


def test_a_frozen_encoder_remembers_no_record(tmp_path):
    config = {"rope_parameters": {"rope_type": "dynamic", "factor": 4.0}}
    words = ["--freeze-base"]
    trainer = a_trainer(tmp_path, "llama", FrozenTextClassification, words, config=config)
    longer, record = make_records(trainer, lengths=(90, 40))
    extract = trainer.recipe.extractor.extract_apart
    np.testing.assert_array_equal(extract([record])[0], extract([longer, record])[1])


SYSTEM = "--system-prompt=w5 w6 w7 w8 w9"


def make_prompts(trainer, lengths=(8, 9, 13, 15, 19, 19, 20, 23, 31, 32)):
    prefix = find_prefix(trainer.recipe.tokenizer, trainer.recipe.settings.system_prompt)
    assert len(prefix) >= 3
    return [overwrite_prefix(record, prefix) for record in make_records(trainer, lengths)]


@pytest.mark.thorough
@pytest.mark.parametrize(("family", "system"), crossed(DECODERS, [SYSTEM, "--system-prompt=w5 w6"]))
def test_with_a_cached_prefix_a_gradient_has_the_same_bits_in_any_company(tmp_path, family, system):
    trainer = a_trainer(tmp_path, family, SFT, [system, "--cache-prefix"])
    # With the shorter prefix, records with and without it have the same widths.
    records = make_prompts(trainer) + make_records(trainer)
    alone = add_each_alone(trainer, records).list_bits()
    together = add(trainer, records)
    assert together.sizes[0] >= 4
    assert len(alone) == len(records)
    assert together.list_bits() == alone
    trainer.recipe.model.get_input_embeddings().weight.data[POISON] = math.nan
    odd = records[2] | {"input_ids": [*records[2]["input_ids"][:-2], POISON, POISON]}
    assert set(alone) < set(add(trainer, [odd, *records]).list_bits())


@pytest.mark.thorough
@pytest.mark.parametrize("is_cached", [False, True])
def test_only_cache_prefix_leaves_out_the_gradient_through_the_prefix(tmp_path, is_cached):
    trainer = a_trainer(tmp_path / "1", "llama", SFT, [SYSTEM, *["--cache-prefix"] * is_cached])
    plain = a_trainer(tmp_path / "2", "llama", SFT)
    for name, layer in plain.recipe.model.named_modules():
        if is_cached and name.endswith(("k_proj", "v_proj")):
            layer.register_forward_hook(
                lambda _, __, states: torch.cat([states[:, :6].detach(), states[:, 6:]], dim=1)
            )
    records = make_prompts(trainer)
    for _ in range(2):  # The cache must follow the weights.
        for weight in trainer.recipe.model.parameters():
            if weight.requires_grad:
                torch.nn.init.normal_(weight, std=0.1)
        plain.recipe.model.load_state_dict(trainer.recipe.model.state_dict())
        found, expected = add(trainer, records), add(plain, records)
        torch.testing.assert_close(found.sum_clipped(), expected.sum_clipped(), atol=2e-5, rtol=0)
        assert (found.list_bits() == expected.list_bits()) != is_cached


def test_a_cache_that_does_not_work_fails_before_any_record_is_read(tmp_path, monkeypatch):
    def fail(*_, **__):
        raise MemoryError

    monkeypatch.setattr(PrefixCache, "update", fail)
    with pytest.raises(ContractError) as caught:
        a_trainer(tmp_path, "llama", SFT, [SYSTEM, "--cache-prefix"])
    assert caught.value.reason == "OutOfMemory"
    words = [SYSTEM, "--cache-prefix"]
    trainer = a_trainer(tmp_path, "llama", SFT, words, gradientCheckpointing=True)
    assert add(trainer, make_prompts(trainer, [9, 9])).sizes == [1, 1]
