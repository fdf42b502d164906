"""Times a recipe's training loop and a Trainer's, which take turns in one process."""

import time
from pathlib import Path
from typing import Any

TURNS = 2


def compare_loops(recipe: Any, work: Path, trainer: Any) -> tuple[float, float]:
    """The records per processor second of each. `work`/train.* has the records of `trainer`."""
    from fedtrain import rounds
    from fedtrain.recipes.data import DataOptions, prepare
    from fedtrain.recipes.training.ordinary import OrdinaryLoop
    from fedtrain.recipes.training.runner import ModelRunner

    settings = recipe.settings
    options = DataOptions(files=("train.*",), max_length=recipe.limit_length(settings.max_length))
    encoder = recipe.create_encoder(recipe.reader_class(options, settings))
    records, _ = prepare(work, options, encoder, work / "cache")
    ours = OrdinaryLoop(ModelRunner(recipe))

    def train() -> None:
        for rnd in rounds(recipe.model, optimizer=ours.optimizer):
            ours.train_round(rnd, records, settings)

    seconds = [0.0, 0.0]
    for _ in range(TURNS):
        for at, contestant in enumerate((train, trainer.train)):
            start = time.process_time()
            contestant()
            seconds[at] += time.process_time() - start
    return TURNS * len(records) / seconds[0], TURNS * len(trainer.train_dataset) / seconds[1]
