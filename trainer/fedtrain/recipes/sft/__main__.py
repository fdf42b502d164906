"""Fine-tunes the base model on a participant's records; `spec.recipe` runs this script.

    torchrun -m fedtrain.recipes.sft --lora --files='train.*' --hold-out=0.05

The model is `fedtrain.base_model()`, the files are under `fedtrain.data_dir()`, and the number of
steps, the learning rate and the other tuning values are the task's parameters.
"""

import argparse
import functools
import os
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import torch
from transformers.utils import logging

import fedtrain
from fedtrain import hf
from fedtrain.contract import SCRATCH_ENV
from fedtrain.distributed.collective import get_rank
from fedtrain.errors import ContractError, FedtrainError
from fedtrain.recipes.data import DataOptions, TokenDataset, prepare
from fedtrain.recipes.sft.model import has_fast_bf16, limit_length, load_model
from fedtrain.recipes.sft.preview import describe_example
from fedtrain.recipes.sft.private import PrivateRecipeTrainer, prepare_privately
from fedtrain.recipes.sft.settings import parse_arguments, read_tuning
from fedtrain.recipes.sft.trainer import RecipeTrainer
from fedtrain.supervisor import outcome, trial_notes
from fedtrain.supervisor.task_reader import read_task


def main(argv: Sequence[str] | None = None) -> None:
    args = parse_arguments(argv)
    logging.disable_progress_bar()  # type: ignore[no-untyped-call]
    try:
        with tempfile.TemporaryDirectory(prefix="fedtrain-sft-") as temporary:
            train(args, Path(temporary))
    except FedtrainError as error:
        # `rounds` reports errors with their reason, but loading the model comes before it.
        outcome.from_exception(error, get_rank()).write()
        raise


def train(args: argparse.Namespace, temporary: Path) -> None:
    task = read_task()
    tuning = read_tuning({} if task is None else task.parameters, lora=args.lora)
    torch.manual_seed(0 if task is None else task.seed)  # for the untrained adapter
    bf16 = has_fast_bf16()
    rank = fedtrain.adapter_rank(8) if args.lora else None
    model, tokenizer = load_model(fedtrain.base_model(), tuning, rank=rank, bf16=bf16)
    read: Callable[..., tuple[TokenDataset, TokenDataset | None]] = prepare
    kind = RecipeTrainer
    if task is not None and task.budget is not None:
        read = functools.partial(prepare_privately, task, args.one_record_per_patient)
        kind = PrivateRecipeTrainer
    elif trial_notes.is_trial():
        read = functools.partial(prepare, log=trial_notes.describe_data)
    trainer = kind(
        model,
        tokenizer,
        temporary,
        micro_batch_size=args.micro_batch_size,
        bf16=bf16,
        packing=tuning.packing,
        fsdp=tuning.fsdp,
    )

    # The records are read on first use, because the task that makes the initial model has none.
    @functools.cache
    def read_records(*, training: bool) -> tuple[TokenDataset, TokenDataset | None]:
        options = DataOptions(
            files=tuple(args.files) if training else (),
            test_files=tuple(args.test_files),
            hold_out=args.hold_out,
            columns=dict(args.column),
            system_prompt=args.system_prompt,
            max_length=limit_length(model, tuning.max_length),
        )
        cache = Path(os.environ.get(SCRATCH_ENV) or temporary) / "tokens"
        records, tests = read(fedtrain.data_dir(), options, tokenizer, cache)
        describe_example(records if training else tests, tokenizer)
        return records, tests

    def plan_round(rnd: fedtrain.Round) -> None:
        # A resident pod outlives a change of spec.rounds, so each round brings its own values.
        trainer.plan_round(
            rnd, read_records(training=True)[0], read_tuning(rnd.parameters, lora=args.lora)
        )

    def evaluate(_: Any) -> dict[str, float]:
        # An evaluator has test files only.
        tests = read_records(training=not args.test_files)[1]
        if tests is None and args.hold_out:
            message = "recipe.data.holdOut selects no record; raise it, or set testFiles instead"
            raise ContractError("NoEvaluate", message)
        if tests is None:
            message = "an evaluation needs records; set recipe.data.testFiles or holdOut"
            raise ContractError("NoEvaluate", message)
        return trainer.measure(tests)

    # Outside a federation, `rounds` evaluates whenever it can.
    evaluates = task is not None or args.test_files or args.hold_out
    hf.train_each_round(
        trainer,
        evaluate=evaluate if evaluates else None,
        before_round=plan_round,
        patients=TokenDataset.list_patients,
    )


if __name__ == "__main__":
    main()
