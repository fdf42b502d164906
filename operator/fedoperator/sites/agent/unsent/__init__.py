"""Keeps work that has not been sent from outliving the data and settings that made it.

`origins` records under which fingerprint a participant works, before its first task starts.
`guard` lets a task start or an output leave only under that fingerprint, and otherwise discards.
`leftovers` says which files that deletes, and `sweep` deletes those on a scratch claim.
"""
