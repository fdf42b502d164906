"""On a GPU, generating gives the CPU's answers, in batches whose cache fits the free memory."""

import pytest

from fedtrain.recipes.sft import generation
from tests.support.recipes.sft import a_model

pytestmark = [pytest.mark.gpu, pytest.mark.release]


def test_little_memory_gives_smaller_batches_and_the_same_answers(monkeypatch) -> None:
    model, prompts, rows = a_model().eval(), [[7, 8, 9], [5], [11, 12]], []
    generator = generation.Generator(model, 4, stops_early=True)
    expected = generator.generate(prompts)
    model.cuda().register_forward_hook(lambda _, __, output: rows.append(len(output.logits)))
    assert (generator.generate(prompts), max(rows)) == (expected, 3)
    rows.clear()
    monkeypatch.setattr(generation, "count_free_bytes", lambda _: 2000)
    assert (generator.generate(prompts), max(rows)) == (expected, 1)
