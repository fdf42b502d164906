"""Trains the base model on a participant's records; `spec.recipe` runs this script.

The model is `fedtrain.base_model()`, the files are under `fedtrain.data_dir()`, and the number of
steps, the learning rate and the other tuning values are the task's parameters.
"""

import argparse
import functools
import os
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from transformers.utils import logging

import fedtrain
from fedtrain import compat
from fedtrain.contract import (
    RECIPES,
    SCRATCH_ENV,
    ParticipantTask,
    Stage,
    describe_shortfall,
    training_folder,
)
from fedtrain.distributed.collective import get_rank
from fedtrain.errors import ContractError, DataError, FedtrainError
from fedtrain.log import log
from fedtrain.participant import devices, seeds
from fedtrain.participant.round import trust_frozen_base
from fedtrain.recipes.data import DataOptions, Split, prepare_splits
from fedtrain.recipes.data.cache import remove_shared_caches
from fedtrain.recipes.data.counts import WARNING
from fedtrain.recipes.training.batches import Records
from fedtrain.recipes.training.evaluation import measure, measure_privately
from fedtrain.recipes.training.loading import has_fast_bf16
from fedtrain.recipes.training.model_files import prepare_files
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from fedtrain.recipes.training.preview import show_records
from fedtrain.recipes.training.privacy_unit import check_unit
from fedtrain.recipes.training.private import PrivateLoop, check_private_tuning
from fedtrain.recipes.training.private_data import (
    log_locally,
    prepare_openly,
    prepare_privately,
    publish_files,
)
from fedtrain.recipes.training.recipe import Recipe
from fedtrain.recipes.training.runner import ModelRunner
from fedtrain.recipes.training.settings import parse_arguments, read_tuning
from fedtrain.recipes.training.stored_model import read_reading
from fedtrain.supervisor import outcome, trial_notes
from fedtrain.supervisor.progress import tracker
from fedtrain.supervisor.task_reader import read_task, runs_local_only

_BEGAN_EARLIER = (
    "this training began before 0.5.0, so it keeps that version's order of records, reading of "
    "files, model class and decoding; start a new training to learn from every record"
)


def run_recipe(kind: type[Recipe], argv: Sequence[str] | None = None) -> None:
    logging.disable_progress_bar()  # type: ignore[no-untyped-call]
    try:
        args = parse_arguments(kind.name, argv)
        with tempfile.TemporaryDirectory(prefix="fedtrain-recipe-") as temporary:
            train(kind, args, Path(temporary))
    except FedtrainError as error:
        # `rounds` reports errors with their reason, but loading the model comes before it.
        outcome.from_exception(error, get_rank()).write()
        raise


def train(kind: type[Recipe], args: argparse.Namespace, temporary: Path) -> None:
    task = read_task()
    reading = read_reading()
    read_parameters = functools.partial(read_tuning, kind.name, lora=args.lora)
    tuning = read_parameters({} if task is None else task.parameters)
    torch.manual_seed(0 if task is None else task.seed)  # for the untrained adapter or head
    devices.check_gpus(one_per_rank=True)
    bf16 = has_fast_bf16()
    devices.log_devices("bfloat16" if bf16 else "float32")
    rank = fedtrain.adapter_rank(8) if args.lora else None
    recipe = kind(fedtrain.base_model(), args, tuning, rank=rank, bf16=bf16)
    compat.warn_of_old_versions()
    read: Callable[..., tuple[Split | None, Split | None]] = prepare_splits
    if task is not None and task.budget is not None:
        read = functools.partial(prepare_privately, task)
        check_private_tuning(tuning)
    elif task is not None:
        read = functools.partial(prepare_openly, task)
    runner = ModelRunner(
        recipe,
        micro_batch_size=args.micro_batch_size,
        bf16=bf16,
        packing=tuning.packing,
        fsdp=tuning.fsdp,
    )
    files = prepare_files(recipe)
    private = None if task is None or task.budget is None else PrivateLoop(runner, task)
    warn = functools.cache(functools.partial(_warn_owner, task))  # each warning only once
    loop = private or OrdinaryLoop(runner, head_start=args.head_start, warn=warn)
    # A local-only task must hold out and skip the same records as the private training does.
    reads_privately = private is not None or runs_local_only()

    def build_options(*, training: bool) -> DataOptions:
        return DataOptions(
            files=tuple(args.files) if training else (),
            test_files=tuple(args.test_files),
            hold_out=args.hold_out,
            columns={role: name for role, name in args.column if role != "context"},
            context=tuple(name for role, name in args.column if role == "context"),
            max_length=recipe.limit_length(tuning.max_length),
            vocabulary_size=recipe.count_vocabulary() if reads_privately else None,
            one_record_per_patient=args.one_record_per_patient,
            private=reads_privately,
            for_owner=reads_privately or trial_notes.is_trial(),
            encoding=args.encoding,
            reading=reading,
        )

    # The records are read on first use, because the task that makes the initial model has none.
    @functools.cache
    def read_records(*, training: bool) -> tuple[Split | None, Split | None]:
        options = build_options(training=training)
        encoder = recipe.create_encoder(options)
        cache = _open_cache(task, temporary)
        with tracker.interrupt(Stage.READING):
            splits = read(fedtrain.data_dir(), options, encoder, cache)
        if get_rank() == 0 and (shown := splits[0 if training else 1]):
            # Beside the tokens, the records are deleted with them.
            file = cache / f"{'training' if training else 'test'}-records.txt"
            show_records(recipe, shown.records, file)
            if not cache.is_relative_to(temporary) and not trial_notes.is_trial():
                log(f"a few records as the model sees them are in {file}")
        return splits

    @functools.cache
    def prepare_records(split: Split) -> Records:
        with tracker.interrupt(Stage.READING):
            return recipe.prepare_records(split.records, private=reads_privately)

    def train_round(rnd: fedtrain.Round) -> None:
        if args.evaluate_only or not args.files:
            message = "the command allows only an evaluation; to train, set recipe.data.files"
            raise ContractError("BadRecipe", f"{message}, and spec.rounds to 1 or more")
        if private:
            private.passes.rehearse(tuning)
        split = read_records(training=True)[0]
        assert split is not None, "there are files to train on"
        if private and task is not None and RECIPES[kind.name].has_tags:
            options = build_options(training=True)
            check_unit(task, fedtrain.data_dir(), options, recipe.create_encoder(options))
        if private:
            private.failures.begin(split, f"round {rnd.number}")
        elif not split.records:
            raise DataError("NoSamples", "recipe.data.files have no usable record to train on")
        # A resident pod outlives a change of spec.rounds, so each round brings its own values.
        current = read_parameters(rnd.parameters)
        if task is not None and runs_local_only():
            current = replace(current, rounds=task.round)  # Alone may have fewer than the training
        if recipe.began_before_0_5:
            warn(_BEGAN_EARLIER)
        elif not reads_privately and not rnd.final and current.seconds is None:
            available = len(split.records)
            drawn = current.find_position(current.rounds, available)
            if shortfall := describe_shortfall(drawn, available):
                warn(f"{shortfall}; to learn from all, raise spec.rounds, recipe.steps or epochs")
        publish_files(split)
        loop.train_round(rnd, prepare_records(split), current)

    def evaluate(_: Any) -> dict[str, Any]:
        # An evaluator has test files only.
        tests = read_records(training=not args.test_files)[1]
        if tests is None:
            message = "an evaluation needs records; set recipe.data.testFiles or holdOut"
            raise ContractError("NoEvaluate", message)
        if private:
            private.failures.begin(tests, "evaluation")
        elif not tests.records:
            message = "recipe.data.holdOut selects no record; raise it, or set testFiles instead"
            raise ContractError("NoEvaluate", f"{message} (a text file is only one record)")
        records = recipe.select_tests(prepare_records(tests))
        if private:
            metrics = measure_privately(runner, records, private.failures)
        else:
            runner.fit_evaluation(tuning)
            metrics = measure(runner, records)
        for line in recipe.take_warnings():
            warn(line)
        return metrics

    # Outside a federation, `rounds` evaluates whenever it can.
    evaluates = task is not None or args.test_files or args.hold_out
    for rnd in fedtrain.rounds(
        recipe.model,
        optimizer=loop.optimizer,
        evaluate=evaluate if evaluates else None,
        files=files,
    ):
        trust_frozen_base(rnd)
        seeds.reseed(rnd.seed)  # sharded ranks must drop the same layers, if the model drops any
        train_round(rnd)


def _warn_owner(task: ParticipantTask | None, line: str) -> None:
    """Put a warning beside the report on the data, and without a budget into the log as well."""
    is_open = task is None or (task.budget is None and not trial_notes.is_trial())
    if is_open and get_rank() == 0:
        log(f"{WARNING}{line}")
    if task is not None:
        log_locally(task, f"round {task.round}: ", f"{WARNING}{line}")


def _open_cache(task: ParticipantTask | None, temporary: Path) -> Path:
    """The folder for the tokens, which is beside the training's checkpoints if there are any."""
    scratch = os.environ.get(SCRATCH_ENV)
    if task is None or not scratch:
        return temporary / "tokens"
    remove_shared_caches(Path(scratch))
    return Path(scratch) / training_folder(task.training, task.uid) / task.participant / "tokens"
