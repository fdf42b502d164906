"""Trains and evaluates the model of any recipe. `fedtrain.recipes.script` puts the parts together.

Read the modules in this order:

1. `recipe`, `objective` and `scorer`: what a recipe supplies. `context` tells it about the task.
2. `tasks`: trains a round or evaluates a model, on the participant's `own_records`.
3. `ordinary` and `private`: the steps of a round, without a privacy budget and with one.
4. `runner`: runs the model on this rank's device.
5. `evaluation`: measures the model on test records.

Then open the modules for your question:

- How is the model loaded? `loading`, `mapped_weights`, `unquantized`, `heads`, `lora`, `sharding`.
- Which records does a step get? `order`, `batches`, `packing`.
- What fits into memory? `micro_batches`, `memory`, `activations`.
- Which faster kernels are used? `attention_check` and `lean_check` try those of `attention` and
  `lean_layers`.
- How does a private step keep records apart? `private_passes`, `private_gpu`, `groups`,
  `batch_invariance`, `architectures`.
- What does the data's owner see? `private_data`, `preview`.
- What is published with the model? `model_files`.
"""
