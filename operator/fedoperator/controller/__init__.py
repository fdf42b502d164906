"""The Kubernetes controller: watches trainings, asks `rounds.decide` for a plan, and commits it.

Start with `reconcile`. Watch events put a training on the `work_queue`, which reconciles it while
this replica is the leader. Only `commit` writes trainings, rounds and Jobs. `halt` blocks or
suspends a training for which there can be no plan.
"""
