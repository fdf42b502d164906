"""Version 0.6.0 skipped unreadable folders and made less use of a GPU, which rounds differently."""

from typing import Any

COMMON_PARTS: dict[str, Any] = {"saves_gpu_time": False, "skips_unreadable": True}
PARTS: dict[str, dict[str, Any]] = {"SFT": {"quantizes_towers": True, "matches_processor": False}}
