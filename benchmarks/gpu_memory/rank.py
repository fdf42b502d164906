"""Runs a row's recipe as rank 0 on a hollow simulated GPU, and prints its peaks as JSON.

The recipe's own script loads the model, reads the records and trains a round of two steps, so the
second one has the optimizer's state beside it. `replace_missing_parts` lists all that is not real.
The recipe's probe of whether a model can be packed sees only zeros, and so always passes.
"""

import contextlib
import json
import os
import runpy
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from torch.testing._internal.distributed.fake_pg import FakeStore

import fedtrain
from benchmarks.gpu_memory.checkpoint import write_checkpoint
from benchmarks.gpu_memory.measure import Peak
from benchmarks.gpu_memory.rows import Row
from devcluster import simulated_gpu
from fedtrain import contract
from fedtrain.distributed import collective
from fedtrain.files import base_model
from fedtrain.recipes import settings
from fedtrain.recipes.parameters import read_parameters
from fedtrain.recipes.sft import pieces
from fedtrain.recipes.sft import recipe as sft
from fedtrain.recipes.training import attention_check, lean_check, runner
from fedtrain.recipes.training.memory import MemoryProbe


def write_records(row: Row, path: Path) -> None:
    """Every other record is a token shorter, so that batches need padding."""
    steps = 8 if "holdOut" in row.recipe.get("data", {}) else 1  # enough to hold out a few
    with path.open("w") as file:
        for number in range(steps * row.records * row.gpus):
            words = [f"w{5 + (number + at) % 27}" for at in range(row.tokens - 1 - number % 2)]
            record: dict[str, Any] = {"text": " ".join(words)}
            if row.recipe.get("name") == "TextClassification":
                record["label"] = row.recipe["labels"][number % 2]
            elif row.recipe.get("name") == "TokenClassification":
                record = {"tokens": words, "tags": [f"B-{row.recipe['labels'][0]}"] * len(words)}
            elif "decoder_start_token_id" in row.config:
                record = dict.fromkeys(("prompt", "completion"), record["text"])
            print(json.dumps(record), file=file)


class MirroredRanks(collective.SingleRank):
    """Ranks that all send what rank 0 sends."""

    def gather(self, value: Any) -> list[Any]:
        return [value] * self.world


@contextlib.contextmanager
def replace_missing_parts(parameters: Mapping[str, Any], row: Row) -> Iterator[None]:
    def read_own(name: str, _: object, **more: Any) -> dict[str, Any]:
        return read_parameters(name, parameters, **more)

    with (
        # There is no task to bring the parameters, because it would hash the whole base model.
        mock.patch.object(settings, "read_parameters", read_own),
        mock.patch.object(fedtrain, "adapter_rank", return_value=row.rank),
        mock.patch.object(base_model, "start_hashing"),
        # The other ranks do not exist, and torch's fake process group cannot carry objects.
        mock.patch.object(collective, "join", return_value=collective.SingleRank()),
        mock.patch.object(runner, "collective", join=lambda **_: MirroredRanks(world=row.gpus)),
        # Weights without values would look as if the model had never learned its EOS token.
        mock.patch.object(sft, "find_stops", lambda _, tokenizer: [tokenizer.eos_token_id]),
        _replace_checks() if simulated_gpu.is_hollow() else contextlib.nullcontext(),
    ):
        yield


@contextlib.contextmanager
def _replace_checks() -> Iterator[None]:
    unchanged = pieces.Adjustment(scale=1, cap=None)
    find_problem = simulated_gpu.compute_everything()(attention_check.find_problem)
    check_layers = simulated_gpu.compute_everything()(lean_check.find_problem)
    with (
        # Logits without values cannot show that the model neither scales nor caps them.
        mock.patch.object(pieces, "_fit_adjustment", return_value=unchanged),
        # The checks of kernels are computed, because zeros would always pass them.
        mock.patch.object(attention_check, "find_problem", find_problem),
        mock.patch.object(lean_check, "find_problem", check_layers),
    ):
        yield


def train(row: Row, folder: Path) -> None:
    write_checkpoint(row.config, folder / "base", torch.bfloat16 if row.lora else torch.float32)
    write_records(row, folder / "train.jsonl")
    run_recipe(row, folder)


def run_recipe(row: Row, folder: Path) -> None:
    """Train the model in the folder's `base` on its `train.jsonl`."""
    spec = row.build_spec()
    assert spec.recipe is not None
    os.environ.update({contract.BASE_ENV: str(folder / "base"), contract.DATA_ENV: str(folder)})
    if row.gpus > 1:
        os.environ.update(RANK="0", LOCAL_RANK="0", WORLD_SIZE=str(row.gpus))
        torch.distributed.init_process_group("fake", rank=0, world_size=row.gpus, store=FakeStore())
    sys.argv[1:] = spec.trainer_for(spec.participants[0]).args or []
    with (
        replace_missing_parts(spec.script_parameters, row),
        contextlib.redirect_stdout(sys.stderr),
    ):
        runpy.run_module(spec.recipe.info.module, run_name="__main__")


def main() -> None:
    peaks: list[tuple[int, int]] = []
    reset, try_keeping = torch.cuda.reset_peak_memory_stats, MemoryProbe.try_keeping_activations
    row = Row(**json.loads(sys.argv[1]))
    keeps_activations = bool(row.recipe.get("keepActivations"))

    def note_peak(device: Any = None) -> None:
        peaks.append((torch.cuda.max_memory_allocated(), torch.cuda.max_memory_reserved()))
        reset(device)

    def note_trial(probe: MemoryProbe, shape: tuple[int, int]) -> bool:
        """A failed trial takes whatever the card has, so it says nothing about what is needed."""
        nonlocal keeps_activations
        note_peak()
        earlier = len(peaks)
        keeps_activations = try_keeping(probe, shape)
        if not keeps_activations:
            del peaks[earlier:]
            reset()
        return keeps_activations

    # The recipe resets torch's counters for its own measurements, whose passes count here too.
    with (
        mock.patch.object(torch.cuda, "reset_peak_memory_stats", note_peak),
        mock.patch.object(MemoryProbe, "try_keeping_activations", note_trial),
        tempfile.TemporaryDirectory() as folder,
    ):
        train(row, Path(folder))
    note_peak()
    allocated, reserved = map(max, zip(*peaks, strict=True))
    print(json.dumps(Peak(allocated, reserved, keeps_activations)))


if __name__ == "__main__":
    main()
