"""The fault runner: the operator runs as a process and is killed at every one of its writes.

The operator talks to a real API server through a proxy (`proxy`). The proxy kills the operator,
answers in the API server's place, and drops, delays or repeats answers. A simulator
(`job_simulator`, `garbage_collector`) acts as Job controller, kubelet and garbage collector. A
mirror (`mirror`) knows every object that the API server stores.

A scenario (`scenarios`) runs once undisturbed, then once for each kill of the operator: before,
during and after every write. Each run of a scenario must come to the same end (`verdict`).
`docs/explanation/round.md` describes what the runner proves.
"""
