"""Keeps work that has not been sent from outliving the data and settings that made it.

`origins` records under which fingerprint a participant works, before its first task starts.
The agent's `unsent_guard` lets a task start or an output leave only under it, or else discards.
`data_files` notices that a recipe's files have changed, which discards only the round's work.
`readings` keeps how much of them each task has read, so that appended lines discard nothing.
`leftovers` says which files a discard deletes, and `sweep` deletes those on a scratch claim.
"""
