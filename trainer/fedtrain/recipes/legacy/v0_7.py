"""The parts in which version 0.7.0 differs from today's recipes."""

from typing import Any

COMMON_PARTS: dict[str, Any] = {}
PARTS: dict[str, dict[str, Any]] = {}
