"""Trains with each system. As a program, it counts one epoch on a hollow GPU and prints JSON."""

import contextlib
import dataclasses
import json
import sys
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import datasets  # type: ignore[import-untyped]
import peft
import torch
import transformers
from peft.helpers import disable_input_dtype_casting
from torch.nn.attention.varlen import varlen_attn

from benchmarks.gpu_memory.checkpoint import write_checkpoint
from benchmarks.gpu_memory.rows import Row
from benchmarks.gpu_steps.counts import Counts
from benchmarks.gpu_steps.records import BATCH_SIZE, MAX_LENGTH, STEPS, write_records
from benchmarks.gpu_steps.rows import NO_INPUT_CASTS
from devcluster import simulated_gpu

RANK = 8
Meter = Callable[[], contextlib.AbstractContextManager[None]]
"""Counts or times the step that runs in its block."""


def train_with_fedtrain(folder: Path, fields: Mapping[str, Any], steps: int, meter: Meter) -> None:
    # Unsloth may need an older Transformers than these can import.
    from benchmarks.gpu_memory import rank
    from fedtrain.recipes.training.ordinary import OrdinaryLoop

    take_step = OrdinaryLoop._take_step

    def take_measured_step(*args: Any) -> Any:
        with meter():
            return take_step(*args)

    recipe = {"steps": steps, "maxLength": MAX_LENGTH, **fields}
    row = Row(title="", config={}, recipe=recipe, records=BATCH_SIZE, rank=RANK)
    with mock.patch.object(OrdinaryLoop, "_take_step", take_measured_step):
        rank.run_recipe(row, folder)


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


def create_trainer(
    folder: Path, fields: Mapping[str, Any], steps: int, meter: Meter, **models: Any
) -> Any:
    """TRL's trainer, for the `model` and `processing_class`, and perhaps a `peft_config`."""
    import trl  # it patches Transformers, so fedtrain's rows must not import it

    step = contextlib.ExitStack()

    class MeasureSteps(transformers.TrainerCallback):
        def on_step_begin(self, *_: Any, **__: Any) -> None:
            step.enter_context(meter())

        def on_step_end(self, *_: Any, **__: Any) -> None:
            step.close()

    library: Any = trl
    options = {"per_device_train_batch_size": BATCH_SIZE, "max_length": MAX_LENGTH, **fields}
    records = datasets.Dataset.from_json(str(folder / "train.jsonl"), cache_dir=str(folder))
    return library.SFTTrainer(
        args=library.SFTConfig(str(folder), max_steps=steps, save_strategy="no", **options),
        train_dataset=records,
        callbacks=[MeasureSteps()],
        **models,
    )


def train_with_unsloth(folder: Path, fields: Mapping[str, Any], steps: int, meter: Meter) -> None:
    from unsloth import FastLanguageModel  # type: ignore[import-not-found]

    base, tokenizer = FastLanguageModel.from_pretrained(
        str(folder / "base"), max_seq_length=MAX_LENGTH, load_in_4bit=False, dtype=torch.bfloat16
    )
    model = FastLanguageModel.get_peft_model(base, r=RANK, use_gradient_checkpointing=False)
    create_trainer(folder, fields, steps, meter, model=model, processing_class=tokenizer).train()


def train_with_trl(folder: Path, fields: Mapping[str, Any], steps: int, meter: Meter) -> None:
    from trl.kernels import chunked_logprob

    transformers.AttentionInterface.register("varlen", attend_like_flash)
    attention = "varlen" if fields.get("padding_free") else "sdpa"
    base = transformers.AutoModelForCausalLM.from_pretrained(
        folder / "base", dtype=torch.bfloat16, attn_implementation=attention
    )
    options = dict(fields)
    skips_casts = options.pop(NO_INPUT_CASTS, False)
    trainer = create_trainer(
        folder,
        options,
        steps,
        meter,
        model=base,
        processing_class=transformers.AutoTokenizer.from_pretrained(folder / "base"),
        peft_config=peft.LoraConfig(r=RANK, target_modules="all-linear", task_type="CAUSAL_LM"),
    )
    stand_ins: dict[str, Any] = {}
    if simulated_gpu.is_active():  # it cannot run the two Triton kernels of TRL's loss
        stand_ins["_use_triton"] = lambda _: False
    if simulated_gpu.is_hollow():
        # Each kernel passes once over a tile of logits, and so do these, unlike TRL's fallback.
        stand_ins["_forward_tile"] = lambda tile, *_, **__: tile.amax(1)
        stand_ins["_backward_tile"] = lambda tile, *_, **__: tile.neg_()
    elif simulated_gpu.is_active():  # no CPU kernel adds a product of bfloat16 to float32
        stand_ins["_MM_OUT_DTYPE_DEVICES"] = ()
    with contextlib.ExitStack() as patches:
        for name, stand_in in stand_ins.items():
            patches.enter_context(mock.patch.object(chunked_logprob, name, stand_in))
        with disable_input_dtype_casting(trainer.model, active=skips_casts):
            trainer.train()


SYSTEMS = {"fedtrain": train_with_fedtrain, "TRL": train_with_trl, "Unsloth": train_with_unsloth}


def main() -> None:
    system, fields, config = json.loads(sys.argv[1])
    counts = Counts()
    with tempfile.TemporaryDirectory() as name, contextlib.redirect_stdout(sys.stderr):
        folder = Path(name)
        write_checkpoint(config, folder / "base", torch.bfloat16)
        write_records(folder / "train.jsonl")
        SYSTEMS[system](folder, fields, STEPS, counts.count_step)
    print(json.dumps(dataclasses.asdict(counts)))


if __name__ == "__main__":
    main()
