"""Supervised fine-tuning (SFT) of a causal language model: `python -m fedtrain.recipes.sft`.

`__main__`  is the script, which joins the other modules to `fedtrain.hf`.
`settings`  reads the command line and the task's parameters.
`model`     loads the base model, in 4 bits on request, and adds LoRA.
`batches`   chooses the records of each step, and splits them into micro-batches.
`packing`   makes micro-batches without padding.
`sharding`  shards the model with FSDP2.
`clock`     ends a round after `duration`.
`logits`    computes logits only for the tokens that are learned.
`trainer`   is the `Trainer` that trains and evaluates with them.
"""
