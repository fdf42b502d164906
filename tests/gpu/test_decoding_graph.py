"""Decoding from CUDA graphs gives the answers of ordinary passes."""

import pytest
import torch
import transformers

from fedtrain.recipes.sft import decoding_graph
from fedtrain.recipes.sft.generation import Generator
from tests.support.recipes.sft import SIZES, a_model
from tests.support.tiers import for_release

pytestmark = pytest.mark.gpu

PROMPTS = [[7, 8, 9, 10, 11, 12, 13], [5], [11, 12], [20, 3, 4], [30, 29], [17] * 5]
LIMIT = 14


@pytest.fixture
def stretches(monkeypatch):
    """A list that gets the rows and tokens of each stretch, which here has 2 to 5 tokens."""
    stretches, decode = [], decoding_graph.decode_stretch

    def note(*given, **named):
        tokens = decode(*given, **named)
        stretches.append(tuple(tokens.shape))
        return tokens

    monkeypatch.setattr(decoding_graph, "SHORTEST", 2)
    monkeypatch.setattr(decoding_graph, "LONGEST", 5)
    monkeypatch.setattr(decoding_graph, "decode_stretch", note)
    return stretches


def compare_answers(model, limit=LIMIT):
    expected = Generator(model.eval(), limit, stops_early=True).generate(PROMPTS)
    generator = Generator(model.cuda(), limit, stops_early=True, may_fill_gpu=True)
    assert generator.generate(PROMPTS) == expected
    return expected


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("mistral", {"sliding_window": 4}),
        pytest.param("llama", {}, marks=for_release),
        pytest.param("gemma3_text", {"sliding_window": 10}, marks=for_release),
        pytest.param("gpt2", {"bos_token_id": 1}, marks=for_release),
    ],
)
def test_stretches_continue_each_other_up_to_the_limit(stretches, kind, options):
    compare_answers(a_model(kind, **options, eos_token_id=None))
    assert stretches == [(2, 3), (6, 5), (6, 5), (6, 2)]  # The first is the trial.


def test_a_row_that_stops_within_a_stretch_leaves_the_batch_after_it(stretches):
    endless = Generator(a_model(eos_token_id=None).eval(), LIMIT, stops_early=True)
    answers = endless.generate(PROMPTS)
    stop = next(one[4] for one in answers if one[4] not in one[:4])
    lengths = list(map(len, compare_answers(a_model(eos_token_id=stop))))
    assert 4 in lengths
    assert [rows for rows, _ in stretches[1:3]] == [sum(n >= at for n in lengths) for at in (2, 7)]


@for_release
def test_short_answers_need_no_graph(stretches):
    compare_answers(a_model(eos_token_id=None), limit=3)
    assert not stretches


@for_release
@pytest.mark.parametrize("cause", ["synchronizing", "other logits", "cache"])
def test_a_model_that_a_graph_cannot_hold_keeps_its_ordinary_passes(stretches, capfd, cause):
    def spoil(_, given):
        if cause == "synchronizing":
            given[0].max().item()
        return given[0] * 0 if torch.cuda.is_current_stream_capturing() else given[0]

    model = a_model(eos_token_id=None)
    if cause == "cache":
        layers = {"num_hidden_layers": 2, "layer_types": ["conv", "full_attention"]}
        config = transformers.Lfm2Config(**SIZES | layers, initializer_range=0.3, eos_token_id=None)
        model = transformers.Lfm2ForCausalLM(config)
    model.get_input_embeddings().register_forward_pre_hook(spoil)
    compare_answers(model)
    assert capfd.readouterr().err.count(cause) == 1
    assert len(stretches) <= 1


@pytest.mark.promise
def test_no_record_is_captured_unless_its_batch_may_depend_on_the_others(stretches):
    model = a_model(eos_token_id=None).eval().cuda()
    assert len(Generator(model, LIMIT, stops_early=False).generate(PROMPTS[:1])[0]) == LIMIT
    assert not stretches
