"""Builds a tiny language model for the export tests."""

import torch

TOKENS = torch.tensor([[1, 2, 3, 4]])


def a_language_model(seed=0):
    from transformers import LlamaConfig, LlamaForCausalLM

    torch.manual_seed(seed)
    small = {"hidden_size": 16, "intermediate_size": 24, "num_attention_heads": 2}
    config = LlamaConfig(vocab_size=11, num_hidden_layers=2, tie_word_embeddings=True, **small)
    return LlamaForCausalLM(config).eval()


def moved(model, seed=1):
    generator = torch.Generator().manual_seed(seed)
    with torch.no_grad():
        for parameter in model.parameters():
            if parameter.requires_grad:
                parameter.add_(0.1 * torch.randn(parameter.shape, generator=generator))
