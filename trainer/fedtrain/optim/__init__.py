"""Terms and counters that a strategy adds to a participant's optimizer steps.

`correction`   adds SCAFFOLD's terms to gradients, and counts steps for SCAFFOLD and FedNova.
`proximal`     computes FedProx's term.
`stephook`     adds a strategy's terms to the gradients in each step of a torch optimizer.
`length`       computes the length of a round from its optimizer steps and learning rates.
"""
