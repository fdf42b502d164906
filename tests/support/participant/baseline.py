"""Trains a participant alone and in a federation of one, so that tests can compare the two."""

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from fedtrain.aggregation.entrypoint import run_task
from fedtrain.contract import (
    ROOT_ENV,
    TASK_ENV,
    AggregateTask,
    ModelRef,
    ParticipantTask,
    Role,
    encode_task,
    global_folder,
    output_folder,
)

ROUNDS = 3
Run = Callable[[ParticipantTask], Any]


def federate(exchange: Any, run: Run, **fields: Any) -> dict[str, float]:
    """Train all rounds with north as the only participant and the real aggregator; evaluate."""
    model, adapters = exchange.model, fields.get("adapters")
    for number in range(1, ROUNDS + 1):
        task = exchange.train(round=number, model=model, **fields)
        run(task)
        aggregation = AggregateTask(
            training=task.training,
            uid=task.uid,
            round=number,
            attempt=1,
            model=model,
            output=global_folder(number, 1),
            candidates=(("north", 1),),
            minimum=1,
            keep_globals=9,
            adapters=adapters
            and {"aggregation": adapters["aggregation"], "ranks": {"north": adapters["rank"]}},
        )
        done = run_task({TASK_ENV: encode_task(aggregation), ROOT_ENV: str(exchange.root)})
        model = ModelRef(path=aggregation.output, digest=done.result["digest"])
    task = exchange.evaluate(round=ROUNDS, model=model, **fields)
    run(task)
    return dict(exchange.receipt(task).metrics)


def train_alone(exchange: Any, run: Run, attempt: int = 1, **fields: Any) -> dict[str, float]:
    task = exchange.train(round=ROUNDS, attempt=attempt, **fields)
    task = replace(
        task, role=Role.ALONE, output=output_folder(Role.ALONE, "north", ROUNDS, attempt)
    )
    run(task)
    return dict(exchange.receipt(task).metrics)


def publish_initial(exchange: Any, run: Run, **fields: Any) -> None:
    run(exchange.init(**fields))
    manifest = json.loads((exchange.root / "global/0/1/manifest.json").read_text())
    exchange.model = ModelRef(path="global/0/1", digest=manifest["digest"])
