"""A sample entry of a privacy ledger."""

from fedtrain.privacy.ledger import LedgerLine

LINE = LedgerLine(
    training="sepsis",
    uid="8c1f",
    round=1,
    attempt=1,
    epsilon=3,
    delta=1e-5,
    rounds=5,
    patients=2000,
    batch=64,
    epochs=10,
    noise=2.2,
    rate=0.032,
    steps=320,
)
