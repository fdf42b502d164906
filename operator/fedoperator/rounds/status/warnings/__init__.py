"""Lasting warnings: what is wrong with a spec or a training, unlike events such as a retry.

Every command, page and event takes them from one of two functions:

- `of_spec.list_warnings`, for a spec that may not have been applied yet.
- `of_training.list_warnings`, which adds those about the status, and those of `of_round`.

Each of these three modules has a table `KINDS`, in which a new warning gets a function and a row.
`lasting` has the type, and tells new warnings from repeated ones, as `as_events` does for the
operator. `overrides` has the longest rule about a spec.
"""
