"""Supervised fine-tuning (SFT) of a causal language model or an encoder-decoder model.

`reader` turns records into texts or into conversations of `turns`, `template` renders their
prompts, `stop_tokens` chooses what ends an answer, and `tokens` puts the three together.
"""
