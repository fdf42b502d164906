"""Run the `Trainer` of Transformers, also with PEFT, as a participant of a federation.

    from fedtrain import hf

    hf.train_each_round(trainer)                 # one trainer.train() per round
    hf.train_across_rounds(trainer, every=50)    # one long train(), which exchanges every 50 steps

`train_each_round` restarts the learning rate's schedule, the order of the data and the count of
steps in each round. `train_across_rounds` continues the learning rate's schedule, the order of the
data and the count of steps over the whole training. With `train_across_rounds`, each round trains
the next `every` steps of one schedule over `max_steps`; round n begins after step (n-1)·every.
`train_each_round` and `train_across_rounds` give the same result in one process for all rounds as
in a new process for each round. `spec.optimizerState` decides whether the optimizer's state is
kept, as for any script that passes its optimizer to `rounds`. With a privacy budget, both need
`patients=`, and train with DP-SGD (`fedtrain.hf.private_training`).
"""

from fedtrain.hf.trainer import measured, train_across_rounds, train_each_round

__all__ = ["measured", "train_across_rounds", "train_each_round"]
