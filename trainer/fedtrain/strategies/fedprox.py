"""Proximal term: Li, Sahu, Zaheer, Sanjabi, Talwalkar and Smith define FedProx in "Federated
optimization in heterogeneous networks", MLSys 2020 (arXiv:1812.06127), Algorithm 2.
"""

from dataclasses import dataclass
from typing import ClassVar

from fedtrain.strategies.base import Strategy


@dataclass(frozen=True, slots=True, kw_only=True)
class FedProx(Strategy):
    """Each participant minimises h_k(w; w_t) = F_k(w) + (μ/2) ||w - w_t||²; the server does FedAvg.

    The participants add the proximal term in their scripts, with fedtrain's SDK. The server weights
    the accepted updates by n_k / n. In the paper, the server samples devices with probability n_k /
    n and takes the plain mean of their updates. The plain mean of sampled updates has the same
    expectation as the weighted mean of all updates.
    """

    name: ClassVar[str] = "FedProx"
    mu: float
