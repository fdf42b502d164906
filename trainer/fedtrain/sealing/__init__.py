"""Secure aggregation (sealed updates): the coordinator sees only the sum of a round's updates.

Each participant adds one random mask per key holder to its update, and encrypts the masks' seeds so
that no holder knows all of them, but any two do. The aggregator adds up the masked updates and
subtracts the sums of masks that the holders publish. It imports only `fixed_point` and
`update_set`, which do not need the `cryptography` package.
"""
