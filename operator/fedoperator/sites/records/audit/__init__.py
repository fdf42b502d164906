"""A site's audit log: what its owner allowed, what ran, and what left.

`log` appends to the hash-chained file and reads it, `verify` checks the chain, `decisions` turns
the state of the consents into entries, `ledger_changes` records limits and exemptions, `authors`
says who made either, `trained_files` records what a task has trained on, `uploads` adds up what
left, `sentences` puts an entry into words, and `formats` turns entries into a table or CSV.
"""
