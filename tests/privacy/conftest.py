"""Simulates a participant with a privacy budget in the test's process; its updates and its ledger
of spent privacy are real.
"""

from collections.abc import Iterator

import pytest

from fedtrain.privacy import budget
from tests.support.participant.exchange import Exchange, Federation
from tests.support.privacy.hospital import BUDGET, Hospital


@pytest.fixture(autouse=True)
def exact_count(request, monkeypatch):
    """Draw 0 as the noise of the patient count, so that tests know the number of steps, unless the
    test asks for `noisy_count`.
    """
    if "noisy_count" not in request.fixturenames:
        monkeypatch.setattr(budget, "draw_noise", lambda _: 0.0)


@pytest.fixture
def noisy_count():
    """Keep the real noise of the patient count."""


@pytest.fixture
def hospital(tmp_path, monkeypatch) -> Iterator[Hospital]:
    exchange = Exchange(tmp_path)
    yield Hospital(Federation(exchange, tmp_path, monkeypatch))
    exchange.stop()


@pytest.fixture
def hospital_with(tmp_path, monkeypatch):
    """A function that makes a `Hospital` with the given model."""
    return lambda model: Hospital(
        Federation(Exchange(tmp_path), tmp_path, monkeypatch), model=model
    )


@pytest.fixture
def federation_of_arrays(tmp_path, monkeypatch):
    """A function that begins a round as a participant with a privacy budget and a model of numpy
    arrays.
    """
    federation = Federation(Exchange(tmp_path), tmp_path, monkeypatch)
    federation.begin()
    return lambda: federation.take_part(1, budget=dict(BUDGET))
