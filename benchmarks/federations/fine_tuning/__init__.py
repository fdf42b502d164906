"""Runs the same LoRA fine-tuning with fedtrain, Flower and FLARE, for benchmarks/speed.py.

`plan`     The training, its data, and the held-out loss of an adapter.
`systems`  Runs the plan with each system.
`scripts/` What the systems run. It is copied to a run's folder, and is not part of this package.
"""
