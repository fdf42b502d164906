"""A base model in FP8 or MXFP4 trains from the same weights on every card, without Hub kernels."""

import pytest
import torch
import transformers

from fedtrain.recipes.sft.recipe import SFT
from tests.support.models.quantized import a_quantized_checkpoint
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.sft import a_tokenizer
from tests.support.tiers import for_release

pytestmark = pytest.mark.gpu


@pytest.mark.parametrize("method", ["fp8", pytest.param("mxfp4", marks=for_release)])
def test_a_card_that_could_compute_in_the_files_format_gets_plain_weights(tmp_path, method):
    if torch.cuda.get_device_capability() < (8, 9):
        pytest.skip("needs a GPU with FP8")
    a_quantized_checkpoint(tmp_path, method, vocabulary=len(a_tokenizer()))
    a_tokenizer().save_pretrained(tmp_path)
    found = build_recipe(SFT, tmp_path, rank=2, bf16=True).model.unload().state_dict()

    config = transformers.AutoConfig.from_pretrained(tmp_path)
    config.quantization_config["dequantize"] = True
    plain = transformers.AutoModelForCausalLM.from_pretrained(
        tmp_path, config=config, dtype=torch.bfloat16
    )
    assert {weight.dtype for weight in found.values()} == {torch.bfloat16}
    torch.testing.assert_close(found, plain.state_dict(), rtol=0, atol=0)
