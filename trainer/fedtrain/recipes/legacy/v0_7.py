"""Version 0.7.0 read each prompt whole and made larger passes on GPUs, which rounds differently."""

from typing import Any

COMMON_PARTS: dict[str, Any] = {"cuts_gpu_passes": False, "least_margin": 0}
PARTS: dict[str, dict[str, Any]] = {"SFT": {"caches_prompts": False}}
