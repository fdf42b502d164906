"""The recipe TextClassification on a GPU, with a frozen base."""

import gc

import numpy as np
import pytest
import torch

from fedtrain.recipes.text_classification.features import FeatureExtractor
from tests.support.recipes.classifier import a_tokenizer, an_encoder

pytestmark = [pytest.mark.gpu, pytest.mark.release]


def test_a_frozen_encoder_reads_fewer_texts_at_once_on_a_small_card():
    extractor = FeatureExtractor(an_encoder(intermediate_size=4096), a_tokenizer())
    records = [{"input_ids": [4 + n, *range(5, 35 - n % 3)]} for n in range(64)]
    expected = extractor.extract(records)  # two tensors of 31 MiB exist at once
    gc.collect()
    torch.cuda.empty_cache()
    size = torch.cuda.memory_reserved() + 30 * 2**20
    torch.cuda.set_per_process_memory_fraction(size / torch.cuda.mem_get_info()[1])
    try:
        assert np.allclose(extractor.extract(records), expected, atol=1e-5)
    finally:
        torch.cuda.set_per_process_memory_fraction(1.0)
