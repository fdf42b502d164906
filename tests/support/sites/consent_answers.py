"""Answers the agent's consent prompts from a script."""

import io

import pytest

NAME = "digits.hospital-a"


def answers(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(text))
