"""The model and the trainer for Flower and FLARE, whose examples both use TRL's `SFTTrainer`."""

import json
import os
import time
from pathlib import Path
from types import SimpleNamespace

import peft
import torch
import transformers

FOLDER = Path(os.environ["BENCH_FOLDER"])
PLAN = SimpleNamespace(**json.loads((FOLDER / "plan.json").read_text()))


def load_model():
    torch.manual_seed(0)
    dtype = torch.bfloat16 if PLAN.bf16 else torch.float32
    base = transformers.AutoModelForCausalLM.from_pretrained(PLAN.base, dtype=dtype)
    lora = peft.LoraConfig(
        r=PLAN.rank, lora_alpha=PLAN.alpha, target_modules="all-linear", task_type="CAUSAL_LM"
    )
    return peft.get_peft_model(base, lora)


def load_records(part):
    import datasets

    file = f"{PLAN.data}/{part}/train.jsonl"
    return datasets.load_dataset("json", data_files=file, split="train")


def build_trainer(model, records, part, *, steps):
    import trl  # the servers don't need it

    class Stopwatch(transformers.TrainerCallback):
        def on_step_begin(self, *_, **__):
            self.began, self.tokens = time.monotonic(), 0

        def count_tokens(self, _model, _arguments, inputs):
            self.tokens += int(inputs["attention_mask"].sum())

        def on_step_end(self, *_, **__):
            with open(FOLDER / "steps", "a") as file:
                file.write(f"{time.monotonic() - self.began} {self.tokens}\n")

    stopwatch = Stopwatch()
    model.register_forward_pre_hook(stopwatch.count_tokens, with_kwargs=True)
    arguments = trl.SFTConfig(
        str(FOLDER / f"trainer-{part}"),
        max_steps=steps,
        # On a CPU, one record in each pass is faster than padding or packing a step's records.
        per_device_train_batch_size=1,
        gradient_accumulation_steps=PLAN.batch_size,
        learning_rate=PLAN.learning_rate,
        lr_scheduler_type="constant",
        gradient_checkpointing=False,  # TRL's default is slower
        bf16=PLAN.bf16,
        use_cpu=True,
        save_strategy="no",
        report_to=[],
        disable_tqdm=True,
    )
    return trl.SFTTrainer(model, arguments, train_dataset=records, callbacks=[stopwatch])
