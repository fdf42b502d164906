"""The baseline: Transformers' Trainer on all records together."""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.labeling.tasks import BATCH, EPOCHS, MODEL, POOLED_RATE, WARMUP, Record, Task


def build_trainer(task: Task, records: Sequence[Record], epochs: int, folder: Path) -> Any:
    import transformers

    transformers.set_seed(0)
    tokenizer = transformers.AutoTokenizer.from_pretrained(MODEL)
    model, collator = task.build_baseline(tokenizer)
    args = transformers.TrainingArguments(
        str(folder),
        num_train_epochs=epochs,
        per_device_train_batch_size=BATCH,
        learning_rate=POOLED_RATE,
        warmup_steps=WARMUP,
        use_cpu=True,
        save_strategy="no",
        report_to=[],
        disable_tqdm=True,
    )
    data = [task.encode(tokenizer, record) for record in records]
    return transformers.Trainer(model, args, collator, data, processing_class=tokenizer)


def train_and_score(task: Task, folder: Path) -> tuple[dict[str, float], float]:
    """The scores on the test records, and the processor seconds of this process."""
    trainer = build_trainer(task, task.train, EPOCHS, folder)
    trainer.train()
    output = trainer.predict([task.encode(trainer.processing_class, one) for one in task.test])
    return task.score_baseline(output.predictions.argmax(-1), output.label_ids), time.process_time()
