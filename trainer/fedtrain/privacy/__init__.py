"""Differential privacy for each patient (DP-SGD): `spec.privacy.budget` and `rnd.private`.

Start reading at `private_round`. `accounting`, `ledger` and `budget` decide how much noise a round
needs and record what it spent; the other modules draw the patients, clip their gradients, add the
noise, and reject what the budget does not cover.
"""
