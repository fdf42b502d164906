"""Prints the epsilons of Google's dp-accounting for the table in test_accounting.py, and how much
tighter its PLD accountant is, for docs/decisions/privacy.md.

python -m venv google && google/bin/pip install dp-accounting==0.6.0
PYTHONPATH=trainer google/bin/python tests/support/privacy/google_figures.py
"""

import itertools

import dp_accounting
from dp_accounting import pld, rdp

from fedtrain.privacy.accounting import ORDERS, calibrate_noise

SETTINGS = [
    *itertools.product((0.6, 0.924, 1.3, 2.1, 5.0), (0.001, 0.032, 1 / 3), (10, 3000), (1e-5,)),
    (1.0, 0.01, 1000, 1e-6),
    (1.1, 0.0043, 14000, 1e-5),
    (0.8, 0.05, 40, 1e-3),
    (40.0, 0.1, 100, 1e-5),
    (200.0, 0.2, 50, 1e-7),
]


def epsilon(noise: float, rate: float, steps: int, delta: float) -> float:
    step = dp_accounting.PoissonSampledDpEvent(rate, dp_accounting.GaussianDpEvent(noise))
    accountant = rdp.RdpAccountant(orders=ORDERS)
    accountant.compose(dp_accounting.SelfComposedDpEvent(step, steps))
    return accountant.get_epsilon(delta)


def compare_with_pld(limit: float, patients: int, batch: int, steps: int) -> str:
    """What PLD says about steps whose noise fedtrain has chosen for epsilon `limit`."""
    rate, delta = batch / patients, 1e-5

    def tight(noise: float) -> float:
        step = dp_accounting.PoissonSampledDpEvent(rate, dp_accounting.GaussianDpEvent(noise))
        accountant = pld.PLDAccountant(value_discretization_interval=1e-3)
        return accountant.compose(step, steps).get_epsilon(delta)

    noise = calibrate_noise(limit, delta, rate, steps)
    saved = next(percent for percent in range(50) if tight(noise * (0.99 - percent / 100)) > limit)
    return f"| {patients:,} | {batch} | {steps:,} | {limit} | {tight(noise):.1f} | {saved} % |"


if __name__ == "__main__":
    for setting in SETTINGS:
        print(f"    {(*setting, float(f'{epsilon(*setting):.9g}'))},")
    for training in (
        (3, 300, 100, 30),
        (8, 600, 64, 40),
        (3, 5000, 256, 400),
        (3, 50000, 64, 2000),
    ):
        print(compare_with_pld(*training))
