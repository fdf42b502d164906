"""Does a participant's task: loads the global model, trains it, and publishes the update.

`loop`          defines `rounds`, which training scripts call.
`work`          gets the tasks that a process does, from its environment and from the hub.
`session`       does one task on all ranks.
`round`         defines `Round`, the object `rnd` in the loop of a training script.
`store`         reads the global model from the exchange volume, and publishes updates there.
`globalmodel`   reads the global model, and compares its digest with the digest in the task.
`frozenbase`    checks that an adapter's base model is the same everywhere, and stays frozen.
`submission`    checks the samples and metrics that a script submits.
`texts`         checks that the export will have the tokenizer that the script trains with.
`seeds`         derives the random seed of each rank.
`midround`      saves the progress of a round, and continues an interrupted round.
`sigterm`       remembers a SIGTERM, so that the process can end between two steps.
`putback`       restores the state of the script's model before each round.
`own_layers`    saves the tensors that a participant does not exchange.
`alone`         trains and evaluates the baseline Alone, whose model is never exchanged.
`ditto`         pulls a participant's personal model towards the global model.
`scaffold`      computes a participant's control variate for the strategy SCAFFOLD.
"""
