"""Supervised fine-tuning (SFT) of a causal language model: `python -m fedtrain.recipes.sft`.

`__main__`  is the script, which joins the other modules to `fedtrain.hf`.
`settings`  reads the command line and the task's parameters.
`model`     loads the base model, and adds LoRA.
`batches`   chooses the records of each step, and splits them into micro-batches.
`logits`    computes logits only for the tokens that are learned.
`trainer`   is the `Trainer` that trains and evaluates with them.
"""
