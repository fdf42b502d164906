"""Supervised fine-tuning (SFT) of a causal language model.

`examples` turns records into conversations or texts, `template` renders their prompts,
`stop_tokens` chooses what ends an answer, and `tokens` puts the three together.
"""
