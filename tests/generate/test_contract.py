"""Tests that the documentation's page about `fedtrain.contract` states the limits that the code
has.
"""

import pytest

from fedtrain import contract as source
from generate import contract


def test_the_limit_of_a_message_is_the_constant(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "MESSAGE_LIMIT", 1234)
    assert "1234 bytes" in contract.page()
