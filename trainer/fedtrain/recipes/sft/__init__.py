"""Supervised fine-tuning (SFT) of a causal language model: `python -m fedtrain.recipes.sft`.

`__main__` is an ordinary training script on top of `fedtrain.hf` and `fedtrain.recipes.data`.
"""
