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
from fedtrain.contract import SCRATCH_ENV, ParticipantTask, training_folder
from fedtrain.distributed.collective import get_rank
from fedtrain.errors import ContractError, FedtrainError
from fedtrain.recipes.data import DataOptions, Split, TokenDataset, prepare_splits
from fedtrain.recipes.data.cache import remove_shared_caches
from fedtrain.recipes.sft.model import count_vocabulary, has_fast_bf16, limit_length, load_model
from fedtrain.recipes.sft.preview import describe_example
from fedtrain.recipes.sft.private import PrivateRecipeTrainer
from fedtrain.recipes.sft.private_data import prepare_privately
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
    read: Callable[..., tuple[Split | None, Split | None]] = prepare_splits
    kind: Callable[..., RecipeTrainer] = RecipeTrainer
    if task is not None and task.budget is not None:
        read = functools.partial(prepare_privately, task)
        kind = functools.partial(PrivateRecipeTrainer, task)
    elif trial_notes.is_trial():
        read = functools.partial(prepare_splits, log=trial_notes.describe_data)
    trainer = kind(
        model,
        tokenizer,
        temporary,
        micro_batch_size=args.micro_batch_size,
        bf16=bf16,
        packing=tuning.packing,
        fsdp=tuning.fsdp,
    )
    private = trainer if isinstance(trainer, PrivateRecipeTrainer) else None

    # The records are read on first use, because the task that makes the initial model has none.
    @functools.cache
    def read_records(*, training: bool) -> tuple[Split | None, Split | None]:
        options = DataOptions(
            files=tuple(args.files) if training else (),
            test_files=tuple(args.test_files),
            hold_out=args.hold_out,
            columns=dict(args.column),
            system_prompt=args.system_prompt,
            max_length=limit_length(model, tuning.max_length),
            vocabulary_size=count_vocabulary(model) if private else None,
            one_record_per_patient=args.one_record_per_patient,
            private=private is not None,
        )
        splits = read(fedtrain.data_dir(), options, tokenizer, _open_cache(task, temporary))
        if shown := splits[0 if training else 1]:
            describe_example(shown.records, tokenizer)
        return splits

    def plan_round(rnd: fedtrain.Round) -> None:
        if private:
            private.rehearse(tuning)
        split = read_records(training=True)[0]
        assert split is not None, "--files is required"
        if private:
            private.begin_counting(split, f"round {rnd.number}")
        # A resident pod outlives a change of spec.rounds, so each round brings its own values.
        trainer.plan_round(rnd, split.records, read_tuning(rnd.parameters, lora=args.lora))

    def evaluate(_: Any) -> dict[str, float]:
        # An evaluator has test files only.
        tests = read_records(training=not args.test_files)[1]
        if tests is None:
            message = "an evaluation needs records; set recipe.data.testFiles or holdOut"
            raise ContractError("NoEvaluate", message)
        if private:
            private.begin_counting(tests, "evaluation")
        elif not tests.records:
            message = "recipe.data.holdOut selects no record; raise it, or set testFiles instead"
            raise ContractError("NoEvaluate", message)
        return trainer.measure(tests.records)

    # Outside a federation, `rounds` evaluates whenever it can.
    evaluates = task is not None or args.test_files or args.hold_out
    hf.train_each_round(
        trainer,
        evaluate=evaluate if evaluates else None,
        before_round=plan_round,
        patients=TokenDataset.list_patients,
    )


def _open_cache(task: ParticipantTask | None, temporary: Path) -> Path:
    """The folder for the tokens, which is beside the training's checkpoints if there are any."""
    scratch = os.environ.get(SCRATCH_ENV)
    if task is None or not scratch:
        return temporary / "tokens"
    remove_shared_caches(Path(scratch))
    return Path(scratch) / training_folder(task.training, task.uid) / task.participant / "tokens"


if __name__ == "__main__":
    main()
