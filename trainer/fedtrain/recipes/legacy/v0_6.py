"""Version 0.6.0 read records as today, but made less use of a GPU, which rounds differently."""

from typing import Any

COMMON_PARTS: dict[str, Any] = {"saves_gpu_time": False}
PARTS: dict[str, dict[str, Any]] = {}
