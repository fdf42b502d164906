"""A benchmark of the ways to aggregate LoRA adapters, on a small Llama that it pretrains."""
