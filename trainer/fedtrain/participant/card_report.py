"""`python -m fedtrain.participant.card_report`: prints what this torch can do with each GPU.

`fedtrain run` and a site's agent do not import torch, so they read this line of JSON. It has the
`cards` that torch sees, and the `problem` if it sees none.
"""

import ctypes
import json
from typing import Any

import torch

from fedtrain.participant import devices

_COMPUTE_MODE, _DEFAULT_MODE = 20, 0  # CU_DEVICE_ATTRIBUTE_COMPUTE_MODE in <cuda.h>


def build_report() -> dict[str, Any]:
    cards = [_inspect_card(index, card) for index, card in enumerate(devices.list_cards())]
    problem = "" if cards else devices.explain_missing_gpus(devices.inspect_software())
    return {"cards": cards, "problem": problem}


def _inspect_card(index: int, card: Any) -> dict[str, Any]:
    found = {"model": card.name, "memory": card.total_memory}
    if not devices.has_kernels(card.major, card.minor, torch.cuda.get_arch_list()):
        capability = f"compute capability {card.major}.{card.minor}"
        return found | {"problem": f"this torch has no code for {card.name}, with {capability}"}
    try:
        torch.cuda.set_device(index)
        free, _ = torch.cuda.mem_get_info(index)
    except RuntimeError:  # Another program fills or holds the card, perhaps only for now.
        return found | {"free": 0}
    return found | {
        # An integrated GPU counts the page cache as used.
        "free": card.total_memory if card.is_integrated else free,
        "has_bf16": torch.cuda.is_bf16_supported(including_emulation=False),
        "is_shareable": _allows_several_processes(index),
    }


def _allows_several_processes(index: int) -> bool:
    try:
        driver = ctypes.CDLL("libcuda.so.1")
    except OSError:  # Without NVIDIA's driver, the compute mode is unknown.
        return False
    device, mode = ctypes.c_int(), ctypes.c_int()
    if driver.cuDeviceGet(ctypes.byref(device), index):
        return False
    has_failed = driver.cuDeviceGetAttribute(ctypes.byref(mode), _COMPUTE_MODE, device)
    return not has_failed and mode.value == _DEFAULT_MODE


if __name__ == "__main__":
    print(json.dumps(build_report()))
