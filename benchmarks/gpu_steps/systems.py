"""Trains one epoch with one system on a hollow simulated GPU, and prints its counts as JSON."""

import contextlib
import dataclasses
import json
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import datasets  # type: ignore[import-untyped]
import peft
import torch
import transformers
from torch.nn.attention.varlen import varlen_attn

from benchmarks.gpu_memory import rank
from benchmarks.gpu_memory.checkpoint import write_checkpoint
from benchmarks.gpu_memory.rows import Row
from benchmarks.gpu_steps.counts import Counts
from benchmarks.gpu_steps.records import BATCH_SIZE, MAX_LENGTH, STEPS, write_records
from fedtrain.recipes.training.ordinary import OrdinaryLoop


def train_with_fedtrain(folder: Path, fields: Mapping[str, Any], counts: Counts) -> None:
    take_step = OrdinaryLoop._take_step

    def take_counted_step(*args: Any) -> Any:
        with counts.count_step():
            return take_step(*args)

    recipe = {"steps": STEPS, "maxLength": MAX_LENGTH, **fields}
    with mock.patch.object(OrdinaryLoop, "_take_step", take_counted_step):
        rank.run_recipe(Row(title="", config={}, recipe=recipe, records=BATCH_SIZE), folder)


def attend_like_flash(
    _: Any, query: Any, key: Any, value: Any, mask: None, **given: Any
) -> tuple[Any, None]:
    """Stands in for the package flash-attn, with the boundaries from TRL's collator."""
    rows = [one[0].transpose(0, 1) for one in (query, key, value)]
    bounds = [given[name] for name in ("cu_seq_lens_q", "cu_seq_lens_k")]
    longest = [given[name] for name in ("max_length_q", "max_length_k")]
    options = {"scale": given["scaling"], "window_size": (-1, 0), "enable_gqa": True}
    attended: Any = varlen_attn(*rows, *bounds, *longest, **options)
    return attended[None], None


def train_with_trl(folder: Path, fields: Mapping[str, Any], counts: Counts) -> None:
    import trl  # it patches Transformers, so fedtrain's rows must not import it
    from trl.kernels import chunked_logprob

    step = contextlib.ExitStack()

    class CountSteps(transformers.TrainerCallback):
        def on_step_begin(self, *_: Any, **__: Any) -> None:
            step.enter_context(counts.count_step())

        def on_step_end(self, *_: Any, **__: Any) -> None:
            step.close()

    transformers.AttentionInterface.register("varlen", attend_like_flash)
    attention = "varlen" if fields.get("padding_free") else "sdpa"
    base = transformers.AutoModelForCausalLM.from_pretrained(
        folder / "base", dtype=torch.bfloat16, attn_implementation=attention
    )
    records = datasets.Dataset.from_json(str(folder / "train.jsonl"), cache_dir=str(folder))
    common = {"per_device_train_batch_size": BATCH_SIZE, "max_length": MAX_LENGTH}
    library: Any = trl
    trainer = library.SFTTrainer(
        base,
        library.SFTConfig(str(folder), max_steps=STEPS, save_strategy="no", **{**common, **fields}),
        train_dataset=records,
        processing_class=transformers.AutoTokenizer.from_pretrained(folder / "base"),
        peft_config=peft.LoraConfig(r=8, target_modules="all-linear", task_type="CAUSAL_LM"),
        callbacks=[CountSteps()],
    )
    # The simulation cannot run the two Triton kernels of TRL's loss. Each passes once over a tile
    # of logits, and so do these. The products around them stay as they are.
    with mock.patch.multiple(
        chunked_logprob,
        _use_triton=lambda _: False,
        _forward_tile=lambda tile, *_, **__: tile.amax(1),
        _backward_tile=lambda tile, *_, **__: tile.neg_(),
    ):
        trainer.train()


def main() -> None:
    system, fields, config = json.loads(sys.argv[1])
    train = {"fedtrain": train_with_fedtrain, "TRL": train_with_trl}[system]
    counts = Counts()
    with tempfile.TemporaryDirectory() as name, contextlib.redirect_stdout(sys.stderr):
        folder = Path(name)
        write_checkpoint(config, folder / "base", torch.bfloat16)
        write_records(folder / "train.jsonl")
        train(folder, fields, counts)
    print(json.dumps(dataclasses.asdict(counts)))


if __name__ == "__main__":
    main()
