"""Differential privacy for each person (DP-SGD), within `spec.privacy.budget`.

Start reading at `private_round`. `accounting`, `ledger` and `budget` decide how much noise a round
needs and record what it spent. `steps` draws the people and applies the `mechanism`, either in
fedtrain's `training_loop` or in the script's own, which gets a `loader` and an `optimizer`.
"""
