"""Version 0.8.0 skipped a record if any field of a template was null or left out."""

from typing import Any

COMMON_PARTS: dict[str, Any] = {"fills_gaps": False}
PARTS: dict[str, dict[str, Any]] = {}
