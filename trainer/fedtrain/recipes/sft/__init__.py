"""Supervised fine-tuning (SFT) of a causal language model.

`examples` turns records into conversations or texts, and `tokens` applies the chat template.
"""
