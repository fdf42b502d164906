"""Calling a tokenizer's backend gives exactly the tokenizer's own tokens, or is left out."""

import pytest
import tokenizers
import transformers

from fedtrain.recipes.data.backend import encode_text
from tests.support.recipes.sft import a_tokenizer

TEXT = "w5 w6 unknown w2 w7 w8"


@pytest.mark.parametrize("special", [False, True])
def test_the_tokens_are_the_tokenizers_after_any_earlier_call(special):
    tokenizer = a_tokenizer()
    tokenizer.backend_tokenizer.post_processor = tokenizers.processors.TemplateProcessing(
        single="w1 $A", special_tokens=[("w1", 1)]
    )
    tokenizer.pad_token = "w0"
    expected = tokenizer.encode(TEXT, add_special_tokens=special)
    assert encode_text(tokenizer, TEXT, add_special_tokens=special) == expected
    for options in (
        {"truncation": True, "max_length": 2},
        {"padding": "max_length", "max_length": 20},
        {"split_special_tokens": True},
    ):
        tokenizer(TEXT, **options)
        assert encode_text(tokenizer, TEXT, add_special_tokens=special) is None
        tokenizer.encode(TEXT)
        assert encode_text(tokenizer, TEXT, add_special_tokens=special) == expected


@pytest.mark.parametrize("method", ["__call__", "encode", "_encode_plus", "_switch_to_input_mode"])
def test_a_tokenizer_with_a_step_of_its_own_is_asked_itself(method):
    kind = type("Own", (transformers.PreTrainedTokenizerFast,), {method: lambda *_, **__: None})
    tokenizer = kind(tokenizer_object=a_tokenizer().backend_tokenizer)
    assert encode_text(tokenizer, TEXT, add_special_tokens=True) is None
