"""The processes that use a real GPU: one writes the model, and each other one times a system."""

import contextlib
import json
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
import transformers

from benchmarks.gpu_memory.checkpoint import write_tokenizer
from benchmarks.gpu_steps.records import STEPS, draw_lengths, write_records
from benchmarks.gpu_steps.systems import SYSTEMS
from fedtrain.errors import ContractError

TIMED_EPOCHS = 4
"""They follow one in which kernels are loaded or compiled, and the allocator's cache grows."""
_FIXED_GIB, _LAYER_GIB = 4.0, 1.8
"""About what TRL needs for Llama 8B if it keeps activations, which is the most of all rows."""


def prepare_folder(folder: Path, config: Mapping[str, Any]) -> dict[str, Any]:
    """Write the records, and a model with as many of its layers as should fit on the card.

    Its weights are random, because zeros would pass every check and are multiplied faster.
    """
    free, _ = torch.cuda.mem_get_info()
    fitting = max(1, int((free / 2**30 - _FIXED_GIB) / _LAYER_GIB))
    layers = min(config["num_hidden_layers"], fitting)
    parsed = transformers.AutoConfig.for_model(**{**config, "num_hidden_layers": layers})
    kind: Any = transformers.AutoModelForCausalLM
    torch.manual_seed(0)
    with torch.device("cuda"):
        model = kind.from_config(parsed, dtype=torch.bfloat16)
    model.save_pretrained(folder / "base", max_shard_size="2GB")
    write_tokenizer(folder / "base")
    write_records(folder / "train.jsonl")
    return {"card": torch.cuda.get_device_name(), "layers": layers}


def time_system(folder: Path, system: str, fields: Mapping[str, Any]) -> dict[str, float] | None:
    """The tokens a second without padding and the peak in bytes, or None if memory runs out."""
    seconds: list[float] = []
    peaks: list[int] = []

    @contextlib.contextmanager
    def time_step() -> Iterator[None]:
        torch.cuda.synchronize()
        torch.cuda.reset_peak_memory_stats()
        start = time.perf_counter()
        yield
        torch.cuda.synchronize()
        seconds.append(time.perf_counter() - start)
        peaks.append(torch.cuda.max_memory_allocated())

    steps = (1 + TIMED_EPOCHS) * STEPS
    try:
        SYSTEMS[system](folder, fields, steps, time_step)
    except torch.OutOfMemoryError:
        return None
    except ContractError as error:
        if error.reason != "OutOfMemory":
            raise
        return None
    assert len(seconds) == steps, f"{system} took {len(seconds)} of {steps} steps"
    return {"speed": TIMED_EPOCHS * sum(draw_lengths()) / sum(seconds[STEPS:]), "peak": max(peaks)}


def main() -> None:
    action, folder, *arguments = json.loads(sys.argv[1])
    actions: dict[str, Any] = {"prepare": prepare_folder, "time": time_system}
    with contextlib.redirect_stdout(sys.stderr):
        result = actions[action](Path(folder), *arguments)
    print(json.dumps(result))


if __name__ == "__main__":
    main()
