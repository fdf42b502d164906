"""Lets the ranks of one participant work together.

`collective`   sends messages between the ranks.
`meeting`      ends all ranks with the same error if one rank fails.
`sync_steps`   chooses the steps after which the ranks agree whether to save or stop.
`pieces`       computes one digest of a file that several ranks read or write.
`sharedfile`   writes one file from all ranks together.
"""
