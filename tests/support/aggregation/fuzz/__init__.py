"""Fuzzes the aggregator with updates whose structure is mutated, not only their bytes.

python -m tests.support.aggregation.fuzz --seconds 3600 --seed 7     # from the repository's root

`mutations`   changes an update's receipt, header, tensors or bytes, or the kind of its files.
`batch`       aggregates a round of honest and mutated updates, and checks the aggregator's result.
`patches`     applies mutated patches to a model, and checks that none gives a wrong model.
`__main__`    runs batches of updates until one fails, and keeps the failing batch on the disk.
"""
