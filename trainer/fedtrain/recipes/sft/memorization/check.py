"""Scores a sample of records with the base model once, and then with each global model.

A process has the base model's weights only until it loads its first global model. So the sample is
chosen at its start, among the records that the whole training will draw, and each check takes
those of them that have been trained on by then. The sample and the base model's scores are kept in
`memorization.npz`, in the participant's folder on its scratch volume.
"""

import json
import math
import os
import textwrap
import zipfile
from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields
from typing import Any

import numpy as np
import torch

from fedtrain.checkpoint import round_state
from fedtrain.contract import (
    MEMORIZATION_CAVEAT,
    PASSAGES_FILE,
    SAMPLE_FILE,
    SCRATCH_EPHEMERAL_ENV,
    Memorization,
    ParticipantTask,
    Role,
    SampleSource,
    Stage,
)
from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.files.publication import make_folder
from fedtrain.log import log
from fedtrain.participant import sample_answers
from fedtrain.participant.round import Round, get_task
from fedtrain.participant.session import TRUNCATED_NOTE, evaluated_task, evaluates_truncated
from fedtrain.recipes.data import IGNORED, Split
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.sft.memorization import sample, shared_text, statistics
from fedtrain.recipes.sft.memorization.passages import Evidence, describe_passages, describe_result
from fedtrain.recipes.sft.memorization.statistics import Comparison, Floats, RowScores
from fedtrain.recipes.sft.objective import NextTokenObjective
from fedtrain.recipes.training.batch_progress import report_batches
from fedtrain.recipes.training.batches import Batch
from fedtrain.recipes.training.evaluation import SORTED_TOGETHER
from fedtrain.recipes.training.order import Slice
from fedtrain.recipes.training.own_records import OwnRecords
from fedtrain.recipes.training.runner import ModelRunner
from fedtrain.supervisor.progress import tracker

_BASE_FILE = "memorization.npz"


@dataclass(frozen=True, slots=True)
class _Base:
    """The sample, and the base model's losses for its training records and its test records."""

    chosen: sample.Sample
    training: dict[int, Floats]
    tests: dict[int, Floats]


def create_check(runner: ModelRunner, records: OwnRecords) -> MemorizationCheck | None:
    context, size = runner.recipe.context, runner.recipe.settings.memorization
    if size is None or context.task is None or context.is_trial:
        return None
    return MemorizationCheck(runner, records, context.task, size)


class MemorizationCheck:
    """The constructor and the methods are collective.

    Args:
        task: The first task of the process.
        size: The value of `evaluation.memorization.records`.
    """

    def __init__(
        self, runner: ModelRunner, records: OwnRecords, task: ParticipantTask, size: int
    ) -> None:
        self._runner, self._records, self._size = runner, records, size
        self._settings, self._ranks = runner.recipe.settings, SyncedRanks(runner.ranks)
        self._base: _Base | None = None
        objective = runner.recipe.objective
        assert isinstance(objective, NextTokenObjective)
        self._objective = objective
        self._is_kept = round_state.is_persistent() and not os.environ.get(SCRATCH_EPHEMERAL_ENV)
        # A sealed training shuffles with a secret, which an evaluation does not have.
        self._knows_order = (
            (self._is_kept or runner.recipe.context.is_resident)
            and self._settings.seconds is None
            and not self._settings.evaluate_only
            and task.roster is None
        )
        if self._is_checked(task) or (runner.recipe.context.is_resident and task.model):
            with tracker.interrupt(Stage.EVALUATING):
                self._base = self._prepare(task)

    def note_round(self, rnd: Round, split: Split, trained: Slice) -> None:
        task = get_task(rnd)
        if task is not None and self._knows_order and not rnd.final and self._ranks.rank == 0:
            sample.note_round(task, split, trained)

    def measure(self) -> dict[str, float]:
        """The figures of the model that is being evaluated, if it is a global one."""
        task, base, ranks = evaluated_task.get(), self._base, self._ranks
        if task is None or not self._is_checked(task):
            return {}
        assert base is not None, "a process that may get this task has prepared for it"
        split, test_split = self._records.read_splits()
        chosen = self._drop_too_long(base.chosen, split, test_split)
        if not len(chosen.tests) or not len(chosen.random):
            cause = "every test record is a copy of a training record, or too long for the GPU"
            self._records.warn(f"evaluation.memorization has no result, as {cause}")
            return {}
        random = chosen.random
        known = ranks.on_rank_zero(lambda: sample.list_trained(task, split))
        is_known = self._knows_order and bool(np.isin(random, known).any())
        if is_known:
            random = random[np.isin(random, known)]
        scores = self._score(split, chosen.list_training(random))
        test_scores = self._score(test_split, chosen.tests.tolist())
        test_tokens = [[row.tokens for row in rows] for rows in test_scores.values()]
        shared = shared_text.find_shared_runs(test_tokens)
        training = _compare(base.training, scores, shared)
        tested = _compare(base.tests, test_scores, shared)

        drawn, tests = [training[index] for index in random.tolist()], list(tested.values())
        unseen = [tested[index] for index in chosen.unseen.tolist()]
        limits = statistics.choose_limits(list(training.values()), tests, unseen)
        gains = [one.gain for one in drawn], [one.gain for one in tests]
        if not all(map(math.isfinite, (*gains[0], *gains[1]))):
            self._records.warn("evaluation.memorization has no result, as a loss is not finite")
            return {}
        auc, low, high = statistics.compute_auc(*gains)
        found = Memorization(
            records=len(training),
            trained=len(drawn) if is_known else 0,
            repeated=sum(bool(limits.list_counted(one)) for one in training.values()),
            unfit=int(statistics.is_unfit(drawn, tests)),
            auc=auc,
            auc_low=low,
            auc_high=high,
        )
        left_out = len(base.training) - len(training)
        evidence = Evidence(training, limits, shared_text.SharedStretches(test_tokens))
        ranks.on_rank_zero(lambda: self._tell_owner(task, found, evidence, left_out))
        return found.to_metrics()

    def _is_checked(self, task: ParticipantTask) -> bool:
        """The baselines and fine-tuned models are not what a training releases."""
        wanted = "initial" if self._settings.evaluate_only else "together"
        return task.role is Role.EVALUATE and sample_answers.name_model(task) == wanted

    def _prepare(self, task: ParticipantTask) -> _Base:
        """Choose the sample and score it with the base model, unless that has been done."""
        (training, tests), ranks = self._records.read_splits(), self._ranks
        available = planned = len(training.records)
        if self._knows_order:
            planned = min(available, self._settings.count_planned(available))
        names = sample.name_split(training), sample.name_split(tests)
        key = json.dumps([*names, planned, self._size, self._settings.quantization])
        stored: _Base | None = ranks.on_rank_zero(lambda: _load_base(task, key))
        if stored is not None:
            return stored
        pool = np.arange(available)
        if planned < available:
            whole = Slice(number=1, first=1, start=0, count=planned)
            pool = sample.list_drawn(task, available, whole)
        chosen = sample.choose_sample(training.records, tests.records, pool, self._size, ranks)
        chosen = self._drop_too_long(chosen, training, tests)
        both = chosen.list_training()
        self._runner.log(f"the base model scores {len(both) + len(chosen.tests)} records, once")
        base = _Base(
            chosen, self._score_base(training, both), self._score_base(tests, chosen.tests.tolist())
        )
        ranks.on_rank_zero(lambda: _save_base(task, key, base))
        return base

    def _drop_too_long(self, chosen: sample.Sample, training: Split, tests: Split) -> sample.Sample:
        return chosen.restrict(
            self._runner.list_scorable(training.records, chosen.list_training()),
            self._runner.list_scorable(tests.records, chosen.tests.tolist()),
        )

    def _score_base(self, split: Split, indexes: Sequence[int]) -> dict[int, Floats]:
        scores = self._score(split, indexes)
        return {at: np.concatenate([row.bits for row in rows]) for at, rows in scores.items()}

    @torch.no_grad()
    def _score(self, split: Split, indexes: Sequence[int]) -> dict[int, list[RowScores]]:
        """One forward pass for each record, which the ranks share out."""
        runner, ranks, model = self._runner, self._runner.ranks, self._runner.recipe.model
        was_training, scores = model.training, {}
        model.eval()
        runner.fit_evaluation()
        together = SORTED_TOGETHER * ranks.world
        for start in range(0, len(indexes), together):
            mine = indexes[start : start + together][ranks.rank :: ranks.world]
            records = [split.records[index] for index in mine]
            with report_batches(start, together, len(indexes), weight=ranks.world):
                outputs = runner.predict(records, self._score_batch)
            for index, record, own in zip(mine, records, outputs, strict=True):
                scores[index] = list(map(_place_scores, split_record(record), own, strict=True))
        model.train(was_training)
        merged = {index: rows for own in ranks.gather(scores) for index, rows in own.items()}
        return {index: merged[index] for index in indexes}

    def _score_batch(self, batch: Batch) -> Sequence[Any]:
        losses, wrong = self._objective.score_test(batch)
        lengths = self._objective.count_targets(batch).tolist()
        bits = torch.split(losses.float().cpu() / math.log(2), lengths)
        return list(zip(bits, torch.split(wrong.cpu(), lengths), strict=True))

    def _tell_owner(
        self, task: ParticipantTask, found: Memorization, evidence: Evidence, left_out: int
    ) -> None:
        split = self._records.read_training()
        # The coordinator may read this task's log, so the total goes only into the owner's files.
        source = SampleSource(len(split.records))
        passages = describe_passages(
            evidence,
            split,
            self._runner.recipe.tokenizer,
            has_separate_answers=self._objective.has_separate_answers,
        )
        title = f"Does the model of round {task.round} repeat the records of {task.participant}?"
        log(f"memorization: {found.summarize()}. {MEMORIZATION_CAVEAT}")
        if not self._is_kept:
            self._records.warn("the repeated passages end with this pod; give it a scratch volume")
        name = SAMPLE_FILE.format(task.round)
        sample_answers.save_lines(task, name, [source.to_json()], "counts of the records")
        lines = [title, ""]
        if evaluates_truncated.get():
            lines += [*textwrap.wrap(f"Warning: {TRUNCATED_NOTE}", 100), ""]
        lines += [*describe_result(found, source.records, left_out), *passages]
        sample_answers.save_lines(
            task, PASSAGES_FILE.format(task.round), lines, "repeated passages"
        )


def _compare(
    base: dict[int, Floats], scores: dict[int, list[RowScores]], shared: set[int]
) -> dict[int, Comparison]:
    return {at: statistics.compare(base[at], rows, shared) for at, rows in scores.items()}


def _place_scores(row: Any, output: Any) -> RowScores:
    """A causal model has no score for a row's first token, even if that has a label."""
    bits, wrong = output
    labels = np.array(row["labels"])
    labeled = np.flatnonzero(labels != IGNORED)
    positions = labeled[len(labeled) - len(bits) :]
    return RowScores(labels[positions], positions, bits.numpy(), ~wrong.numpy())


def _save_base(task: ParticipantTask, key: str, base: _Base) -> None:
    if not round_state.is_persistent():
        return
    arrays: dict[str, Any] = {"key": key, **asdict(base.chosen)}
    arrays |= {f"training {index}": bits for index, bits in base.training.items()}
    arrays |= {f"test {index}": bits for index, bits in base.tests.items()}
    folder = round_state.home_folder(task)
    try:
        make_folder(folder)
        np.savez(staged := folder / f".{_BASE_FILE}", **arrays)
        staged.replace(folder / _BASE_FILE)
    except OSError as error:
        log(f"cannot keep {_BASE_FILE} ({error.strerror}), so the next task computes it again")


def _load_base(task: ParticipantTask, key: str) -> _Base | None:
    try:
        with np.load(round_state.home_folder(task) / _BASE_FILE) as stored:
            if stored["key"] != key:
                return None
            chosen = sample.Sample(*(stored[field.name] for field in fields(sample.Sample)))
            both = chosen.list_training()
            training = {index: stored[f"training {index}"] for index in both}
            tests = {index: stored[f"test {index}"] for index in chosen.tests.tolist()}
    except FileNotFoundError:
        return None
    except (OSError, ValueError, KeyError, EOFError, zipfile.BadZipFile) as error:
        log(f"cannot read {_BASE_FILE} ({type(error).__name__}), so it is computed again")
        return None
    return _Base(chosen, training, tests)
