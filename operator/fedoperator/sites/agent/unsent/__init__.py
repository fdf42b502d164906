"""Keeps work that has not been sent from outliving the data and settings that made it.

`origins` records under which fingerprint a participant works, before its first task starts.
The agent's `unsent_guard` lets a task start or an output leave only under it, or else discards.
`leftovers` says which files that deletes, and `sweep` deletes those on a scratch claim.
"""
