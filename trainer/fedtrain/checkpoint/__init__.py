"""State that a participant keeps on its scratch volume, between rounds and attempts.

`memory`            finds the files that belong to a participant's last accepted update.
`state`             saves the values of `rnd.state`.
`optimizer_state`   keeps or resets the optimizer's state between rounds (`spec.optimizerState`).
`snapshot`          saves the states of all ranks together, in one folder.
`contents`          turns a script's model, optimizers and other objects into a snapshot, and back.
`optimizers`        turns the state of a torch optimizer into named tensors, and back.
"""
