"""Times the recipe's training loop and the Trainer's, which take turns in one process."""

import importlib
import json
import random
import time
from pathlib import Path

from benchmarks.labeling import pooled
from benchmarks.labeling.tasks import BATCH, MODEL, Task

RECORDS, TURNS = 320, 2


def compare(task: Task, work: Path) -> tuple[float, float]:
    """The records per processor second of the recipe, and of the Trainer."""
    import huggingface_hub

    from fedtrain import hf
    from fedtrain.contract import RECIPES
    from fedtrain.recipes.data import DataOptions, prepare
    from fedtrain.recipes.training.settings import parse_arguments, read_tuning
    from fedtrain.recipes.training.trainer import RecipeTrainer

    sample = random.Random(0).sample(task.train, RECORDS)
    work.mkdir()
    task.write(work / f"train.{task.extension}", sample)
    base = huggingface_hub.snapshot_download(MODEL, allow_patterns=["*.json", "model.safetensors"])
    args = parse_arguments(task.recipe, ["--files=train.*", f"--labels={json.dumps(task.labels)}"])
    tuning = read_tuning(task.recipe, {"batchSize": BATCH}, lora=False)
    kind = getattr(importlib.import_module(f"{RECIPES[task.recipe].module}.recipe"), task.recipe)
    recipe = kind(Path(base), args, tuning, rank=None, bf16=False)
    options = DataOptions(files=("train.*",), max_length=recipe.limit_length(tuning.max_length))
    records, _ = prepare(work, options, recipe.create_encoder(options), work / "cache")
    ours = RecipeTrainer(recipe, work, micro_batch_size=None, bf16=False)

    def train() -> None:
        hf.train_each_round(ours, before_round=lambda rnd: ours.plan_round(rnd, records, tuning))

    contestants = train, pooled.build_trainer(task, sample, 1, work).train
    seconds = [0.0, 0.0]
    for _ in range(TURNS):
        for at, contestant in enumerate(contestants):
            start = time.process_time()
            contestant()
            seconds[at] += time.process_time() - start
    return TURNS * RECORDS / seconds[0], TURNS * RECORDS / seconds[1]
