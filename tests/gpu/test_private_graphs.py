"""A private pass is replayed from a CUDA graph, in which no record can influence another."""

from dataclasses import replace

import pytest
import torch

from fedtrain.contract import Role
from fedtrain.privacy.dpsgd import mechanism, randomness
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.text_classification.recipe import RECIPE as CLASSIFIER
from fedtrain.recipes.token_classification.recipe import RECIPE as TAGGER
from fedtrain.recipes.training import cuda_graphs, private_graphs
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.memory import count_free_bytes
from fedtrain.recipes.training.private import PrivateLoop
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.privacy.hospital import BUDGET
from tests.support.recipes import classifier
from tests.support.recipes.sft import a_model, a_tokenizer
from tests.support.tiers import for_release

pytestmark = pytest.mark.gpu

LABELS = ('--labels=["a", "b"]',)


@pytest.fixture
def rehearse(tmp_path, exchange, monkeypatch):
    """A function that returns the passes of a model, with graphs for up to 32 of its 64 tokens."""
    monkeypatch.setattr(private_graphs, "WIDTHS", (16, 32))

    def rehearse(model, *words, kind=SFT, rank=2, bf16=False, prepare=lambda _: None):
        model.save_pretrained(base := tmp_path / "base")
        (a_tokenizer if kind is SFT else classifier.a_tokenizer)().save_pretrained(base)
        words = [*words, "--lora"] if rank else words
        settings = kind.reader_class.settings_class.parse(words, {"maxLength": 64})
        task = replace(exchange.init(), role=Role.TRAIN, budget=BUDGET)
        recipe = kind(base, settings, TaskContext(task=task), rank=rank, bf16=bf16)
        for name, weight in recipe.model.named_parameters():
            if "lora_B" in name:  # with zeros, lora_A would get no gradient
                torch.nn.init.normal_(weight, std=0.1)
        loop = PrivateLoop(ModelRunner(recipe, bf16=bf16), task)
        prepare(recipe.model)
        loop.passes.rehearse(settings)
        recipe.model.train()
        return loop.passes

    return rehearse


def a_record(length, first=5):
    ids = [first + n % 20 for n in range(length)]
    return {"input_ids": ids, "labels": [-100] * (length // 3) + ids[length // 3 :]}


def differentiate(passes, record):
    """The loss and the gradient as one vector, and whether Python has run the model for it."""
    calls = []
    with passes.recipe.model.register_forward_pre_hook(lambda *_: calls.append(1)):
        gradients, loss = passes._differentiate([record], None)
    return torch.cat([loss, *(one.flatten() for one in gradients)]), bool(calls)


def compare_with_ordinary_passes(passes, records, tolerance=1e-4):
    replayed = [differentiate(passes, record) for record in records]
    passes._choices = replace(passes._choices, graphs=None)
    for record, (found, has_run) in zip(records, replayed, strict=True):
        expected, _ = differentiate(passes, record)
        assert has_run == (len(record["input_ids"]) > 32)
        assert found[0].item() == pytest.approx(expected[0].item(), rel=tolerance)
        assert found[1:].dist(expected[1:]) < tolerance * expected[1:].norm()


@pytest.mark.promise
def test_a_gradient_has_the_same_bits_whoever_else_was_drawn(rehearse, monkeypatch):
    passes, own = rehearse(a_model(), bf16=True), a_record(20)
    monkeypatch.setattr(cuda_graphs, "capture", None)  # Real records are never captured.
    alone, has_run = differentiate(passes, own)
    assert not has_run
    assert alone[1:].any()
    unlabeled = {"input_ids": [9] * 31, "labels": [-100] * 31}  # Its gradient is NaN.
    for other in (a_record(32, first=9), a_record(4), a_record(50), unlabeled):
        differentiate(passes, other)
        assert torch.equal(differentiate(passes, own)[0], alone)


@pytest.mark.parametrize(
    ("kind", "options", "rank"),
    [
        ("llama", {}, 2),
        pytest.param("llama", {"tie_word_embeddings": True}, None, marks=for_release),
        pytest.param("mistral", {"sliding_window": 6}, 2, marks=for_release),
        pytest.param(
            "gemma2", {"final_logit_softcapping": 0.5, "pad_token_id": None}, 2, marks=for_release
        ),
        pytest.param("llama", {"is_causal": False}, 2, marks=for_release),
    ],
    ids=["LoRA", "all weights", "window", "cap", "looking ahead"],
)
def test_a_graph_gives_the_gradient_of_an_ordinary_pass(rehearse, kind, options, rank):
    passes = rehearse(a_model(kind, **options), rank=rank)
    compare_with_ordinary_passes(passes, [a_record(length) for length in (3, 16, 17, 32, 33)])


@for_release
@pytest.mark.parametrize("kind", [CLASSIFIER, TAGGER])
def test_so_it_does_for_a_classifier_and_a_tagger(rehearse, kind):
    encoder = classifier.an_encoder(hidden_dropout_prob=0.0, attention_probs_dropout_prob=0.0)
    passes = rehearse(encoder, *LABELS, kind=kind, rank=None)
    records = [a_record(length) for length in (3, 17)]
    for record in records:
        record["labels"] = [1] * (len(record["input_ids"]) if kind is TAGGER else 1)
    compare_with_ordinary_passes(passes, records)


@pytest.mark.promise
def test_each_replay_draws_its_dropout_from_the_secret_seed(rehearse):
    passes, found = rehearse(a_model(attention_dropout=0.5)), []
    for key in (b"a", b"b", b"a"):
        randomness.fill_generators(lambda count, key=key: key * count)
        gradient, has_run = differentiate(passes, a_record(9))
        assert not has_run
        found.append(gradient)
    assert torch.equal(found[0], found[2])
    assert not torch.equal(found[0], found[1])


def read_value(layer, given):
    given[0].max().item()


def count_passes(layer, _):
    layer.passes = getattr(layer, "passes", 0) + 1


def forget_input(_, given):
    return given[0] * 0 if torch.cuda.is_current_stream_capturing() else given[0]


@pytest.mark.parametrize(
    ("hook", "cause"),
    [
        pytest.param(count_passes, "changes the model", marks=pytest.mark.promise),
        pytest.param(read_value, "synchronizing", marks=for_release),
        pytest.param(forget_input, "another gradient", marks=for_release),
    ],
)
def test_a_model_that_a_graph_cannot_hold_keeps_its_ordinary_passes(rehearse, capfd, hook, cause):
    def add_hook(model):
        model.get_input_embeddings().register_forward_pre_hook(hook)

    passes = rehearse(a_model(), prepare=add_hook)
    assert cause in capfd.readouterr().err
    gradient, has_run = differentiate(passes, a_record(9))
    assert has_run
    assert gradient.isfinite().all()


@for_release
def test_a_graph_follows_the_weights_until_they_move(rehearse):
    passes, record = rehearse(a_model()), a_record(9)
    before, _ = differentiate(passes, record)
    weight = next(one for one in passes.recipe.model.parameters() if one.requires_grad)
    weight.data.mul_(2)
    changed, has_run = differentiate(passes, record)
    assert not has_run
    assert not torch.allclose(changed, before)
    weight.data = weight.data / 2
    moved, has_run = differentiate(passes, record)
    assert has_run
    torch.testing.assert_close(moved, before, rtol=1e-4, atol=1e-5)


def test_the_memory_of_a_graph_does_not_count_as_free():
    device, size = torch.device("cuda", 0), 64 * 2**20
    torch.cuda.set_per_process_memory_fraction(0.1)  # Other processes may use the rest of the card.
    try:
        before = count_free_bytes(device)
        graph, _ = cuda_graphs.capture(lambda: torch.empty(size, device=device)[:1].zero_().clone())
        assert count_free_bytes(device) <= before - 4 * size
        del graph, _
        assert count_free_bytes(device) > before - size
    finally:
        torch.cuda.set_per_process_memory_fraction(1.0)


@pytest.mark.promise
def test_a_gpu_makes_the_same_noise_of_a_key_as_a_cpu():
    count, device = 1 << 20, torch.device("cuda", 0)
    found = randomness.SecretStream(bytes(32)).draw_normal(count, device)
    torch.testing.assert_close(found.cpu(), randomness.SecretStream(bytes(32)).draw_normal(count))
    total = torch.full((count + 5,), 0.3, device=device)
    mechanism.add_noise(total, 2000.0, randomness.SecretStream(bytes(32)))
    assert torch.equal(total[:count].double(), (found * 1000 + 0.15).round() * 2)
    assert not torch.equal(total[:5], total[count:])
