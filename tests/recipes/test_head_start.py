"""A head start becomes the first steps of the next round, or leaves no trace in it.

Each step lasts a second here, so a round has six steps, of which a head start takes two.
"""

import contextlib
import itertools
import signal
from dataclasses import dataclass, replace

import numpy as np
import pytest
import torch

from fedtrain import Round
from fedtrain.checkpoint import storage
from fedtrain.contract import SCRATCH_ENV, Role, output_folder
from fedtrain.errors import TryAgain
from fedtrain.participant.head_start import find_obstacle
from fedtrain.participant.task_source import TaskSource
from fedtrain.recipes import script
from fedtrain.recipes.training import time_limit
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from fedtrain.recipes.training.runner import ModelRunner
from fedtrain.supervisor.heartbeat import Heartbeat
from tests.support.recipes.sft import Site
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough

AHEAD = ("--head-start",)
ROUND = {"seconds": 6, "batchSize": 2, "rounds": 2, "schedule": "Linear"}


@dataclass
class Step:
    """The weights before and after a step, its tokens and rate, and AdamW's count after it."""

    before: np.ndarray
    after: np.ndarray
    tokens: list
    rate: float
    count: int


def flatten(model):
    trained = sorted((name, one) for name, one in model.named_parameters() if one.requires_grad)
    return torch.cat([one.detach().flatten() for _, one in trained]).cpu().numpy()


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A participant whose `steps` get every step that it takes."""
    site, take_step = Site(tmp_path, monkeypatch), OrdinaryLoop._take_step
    site.steps = []

    def note_step(loop, batch):
        before, result = flatten(loop._model), take_step(loop, batch)
        count = int(next(iter(loop.optimizer.state.values()))["step"])
        tokens, rate = batch["input_ids"].tolist(), loop.optimizer.param_groups[0]["lr"]
        site.steps.append(Step(before, flatten(loop._model), tokens, rate, count))
        return result

    monkeypatch.setattr(OrdinaryLoop, "_take_step", note_step)
    monkeypatch.setattr(time_limit, "monotonic", itertools.count().__next__)
    site.begin()
    return site


def a_task(site, number, attempt=1, *, state="Reset", **parameters):
    return replace(site.task(number, attempt, **ROUND | parameters), optimizer_state=state)


def accept(site, update):
    """Publish the initial weights again as the model of round 1, with this update of north."""
    site.federation.accept(1, {"north": update} if update else {})
    for file in (site.exchange.root / "global/0/1").iterdir():
        if not (copy := site.exchange.root / "global/1/1" / file.name).exists():
            copy.write_bytes(file.read_bytes())


def two_rounds(site, accepted=(1, 1), state="Reset"):
    """Both start from the initial weights, so that nothing but a head start connects them."""
    first = a_task(site, 1, state=state)
    accept(site, accepted)
    return first, a_task(site, 2, state=state)


def repeat(site, task, attempt=9):
    """The update that a new process without a head start makes of a task."""
    output = output_folder(Role.TRAIN, "north", task.round, attempt)
    site.run(again := replace(task, attempt=attempt, output=output))
    return site.update(again)


@pytest.mark.parametrize(("state", "first_count"), [("Reset", 1), ("Keep", 7)])
def test_the_change_is_added_to_the_next_model_and_sent_once(site, state, first_count):
    first, second = two_rounds(site, state=state)
    site.patch.setattr(storage, "read", lambda *_: pytest.fail("the moments were read again"))
    site.run(first, second, words=AHEAD)
    steps = site.steps
    assert len(steps) == 12, "no head start follows the last round"
    initial, submitted, reached = steps[0].before, steps[5].after, steps[7].after
    assert np.array_equal(steps[6].before, submitted)
    assert np.abs(reached - submitted).max() > 1e-3
    assert np.array_equal(steps[8].before, initial + (reached - submitted))
    assert np.array_equal(site.update(first), submitted - initial)
    assert np.array_equal(site.update(second), steps[11].after - initial)
    assert [step.count for step in steps[6:]] == list(range(first_count, first_count + 6))


@pytest.mark.parametrize("has_scratch", [True, pytest.param(False, marks=for_release)])
def test_the_round_has_the_records_rates_and_counts_that_it_has_without(site, has_scratch):
    if not has_scratch:
        site.patch.delenv(SCRATCH_ENV)
    first, second = two_rounds(site)
    site.run(first, second, words=AHEAD)
    ahead, site.steps = site.steps[6:], []
    repeat(site, second)
    assert [(s.tokens, s.rate) for s in ahead] == [(s.tokens, s.rate) for s in site.steps]
    ours, plain = site.exchange.receipt(second), site.exchange.receipt(a_task(site, 2, 9))
    assert (ours.steps, ours.samples) == (6, plain.samples)


def test_an_evaluation_in_between_sees_the_global_model_and_keeps_the_change(site):
    first, second = two_rounds(site, state="Keep")
    between, fresh = (site.exchange.evaluate(round=n, parameters=ROUND) for n in (1, 0))
    site.run(first, between, second, words=AHEAD)
    steps = site.steps
    assert np.array_equal(steps[8].before, steps[0].before + (steps[7].after - steps[5].after))
    assert steps[8].count == 9
    site.run(fresh)
    assert site.exchange.receipt(between).metrics == site.exchange.receipt(fresh).metrics


@pytest.mark.parametrize(
    ("accepted", "number", "rounds", "state", "why"),
    [
        (None, 2, 3, "Keep", "is not in the global model"),
        ((1, 1), 3, 3, "Keep", "has missed round 2"),
        ((1, 1), 2, 2, "Keep", "settings have changed"),
        pytest.param((1, 1), 2, 2, "Reset", "settings have changed", marks=for_release),
        pytest.param(None, 1, 3, "Reset", "is not in the global model", marks=for_release),
    ],
    ids=["rejected", "missed", "edited", "edited with Reset", "repeated"],
)
def test_a_round_that_does_not_follow_starts_as_in_a_new_process(
    site, capfd, accepted, number, rounds, state, why
):
    first = a_task(site, 1, state=state, rounds=3)
    accept(site, accepted)
    second = a_task(site, number, 2, state=state, rounds=rounds)
    site.run(first, second, words=AHEAD)
    assert np.array_equal(site.steps[8].before, site.steps[0].before)
    assert why in capfd.readouterr().err
    assert np.array_equal(site.update(second), repeat(site, second))


@pytest.mark.promise
@pytest.mark.parametrize(("erased", "added"), [(0, 0), (1, 0), (0, 1)])
def test_neither_the_steps_nor_the_records_outlive_a_changed_file(site, erased, added):
    first, second = two_rounds(site)
    file, take = site.data / "train.jsonl", OrdinaryLoop._take_head_start

    def take_and_rewrite(*given):
        take(*given)
        lines = file.read_text().splitlines(keepends=True)
        file.write_text("".join(lines[erased:]) + f"\n{lines[0]}" * added)

    site.patch.setattr(OrdinaryLoop, "_take_head_start", take_and_rewrite)
    with pytest.raises(TryAgain) if erased else contextlib.nullcontext():
        site.run(first, second, words=AHEAD)
    assert len(site.steps) == (8 if erased else 12)


def test_a_resident_process_trains_on_appended_lines_like_a_new_one(site, capfd):
    first, second = two_rounds(site)
    file, submit = site.data / "train.jsonl", Round.submit

    def submit_and_append(rnd, **given):
        submit(rnd, **given)
        if rnd.number == 1:
            file.write_text(f"{file.read_text()}\n" * 2)

    site.patch.setattr(Round, "submit", submit_and_append)
    site.run(first, second)
    assert "read 14 records" in capfd.readouterr().err
    (log,) = site.federation.scratch.rglob("data.log")
    assert "round 2: recipe.data.files: read 14 records" in log.read_text()
    assert np.array_equal(site.update(second), repeat(site, second))


def test_a_checkpoint_of_the_next_round_contains_the_head_start(site):
    first, second = two_rounds(site, state="Keep")
    resume, step = Round.resume, Round.step

    def stop_after_ten(rnd):
        step(rnd)
        if len(site.steps) == 10:
            raise TimeoutError

    with site.patch.context() as patch:
        patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=4, **parts))
        patch.setattr(Round, "step", stop_after_ten)
        with pytest.raises(TimeoutError):
            site.run(first, second, words=AHEAD)
    site.run(resumed := a_task(site, 2, 2, state="Keep"), words=AHEAD)
    assert np.array_equal(site.steps[10].before, site.steps[9].after)
    assert [step.count for step in site.steps] == list(range(1, 13))
    assert site.exchange.receipt(resumed).steps == 6


@for_release
def test_a_checkpoint_from_another_process_replaces_the_head_start(site):
    first, second = two_rounds(site)
    resume, step = Round.resume, Round.step

    def stop(rnd):
        step(rnd)
        raise TimeoutError

    with site.patch.context() as patch:
        patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=1, **parts))
        patch.setattr(Round, "step", stop)
        with pytest.raises(TimeoutError):
            site.run(second)
    (saved,) = site.federation.scratch.rglob("midround")
    kept = saved.rename(saved.with_name("kept"))  # round 1 would remove it

    def list_tasks(_):
        yield first
        kept.rename(saved)
        yield second

    site.federation.perform(first)
    site.patch.setattr(TaskSource, "is_resident", True)
    site.patch.setattr(TaskSource, "tasks", list_tasks)
    script.run_recipe(site.kind, [*site.words, *AHEAD])
    assert np.array_equal(site.steps[9].before, site.steps[0].after)
    assert [step.count for step in site.steps[9:]] == [2, 3, 4, 5, 6]


@pytest.mark.parametrize("role", [Role.PERSONALIZE, Role.ALONE])
def test_a_fine_tuning_or_baseline_neither_gets_nor_takes_one(site, role):
    first, second = two_rounds(site)
    number = 2 if role is Role.ALONE else 1
    other = replace(second, role=role, round=number, output=output_folder(role, "north", number, 1))
    site.run(first, replace(other, parameters=ROUND | {"rounds": 3}), words=AHEAD)
    assert np.array_equal(site.steps[8].before, site.steps[0].before)
    assert [step.count for step in site.steps[8:]] == [1, 2, 3, 4, 5, 6] * number


@pytest.mark.parametrize("taken", [0, 1])
def test_the_next_task_ends_it_after_the_step_in_progress(site, taken):
    site.patch.setattr(TaskSource, "has_news", lambda _: len(site.steps) >= 6 + taken)
    site.run(*two_rounds(site, state="Keep"), words=AHEAD)
    steps, change = site.steps, site.steps[5 + taken].after - site.steps[5].after
    assert np.array_equal(steps[6 + taken].before, steps[0].before + change)
    assert [step.count for step in steps] == list(range(1, 13))


def test_a_sigterm_ends_it_at_once_and_a_hang_is_noticed(site):
    before, seen, beat = signal.getsignal(signal.SIGTERM), {}, Heartbeat.beat

    def note_beat(heartbeat, steps, *, watched, saves):
        beat(heartbeat, steps, watched=watched, saves=saves)
        waits = signal.getsignal(signal.SIGTERM) != before
        seen.setdefault(len(site.steps), []).append((watched, saves, waits))

    site.patch.setattr(Heartbeat, "beat", note_beat)
    site.run(*two_rounds(site), words=AHEAD)
    assert seen[5][-1] == (True, True, True), "within a round, it waits for a checkpoint"
    assert seen[6][-1] == seen[7][-1] == (True, False, False)
    assert seen[8][0] == (False, False, False), "waiting for the next task is no hang"


def test_only_a_resident_process_takes_one_and_leaves_room_for_its_copy(site, capfd):
    fit, copies = ModelRunner.fit_training, []

    def note_copies(runner, *arguments, **options):
        copies.append(options["spare_copies"])
        return fit(runner, *arguments, **options)

    site.patch.setattr(ModelRunner, "fit_training", note_copies)
    site.run(a_task(site, 1, 2), words=AHEAD)
    assert len(site.steps) == 6
    assert "--resident" in capfd.readouterr().err
    site.run(*two_rounds(site), words=AHEAD)
    assert "without a head start" not in capfd.readouterr().err
    assert copies == [0, 1]


@pytest.mark.promise
def test_a_signed_task_gets_no_steps_from_before_it(site):
    assert "signed" in find_obstacle(replace(a_task(site, 1), roster="0" * 32), is_resident=True)


def test_a_task_that_the_api_would_refuse_trains_without_one(site, capfd):
    tasks = [replace(one, strategy="FedProx", proximal=0.1) for one in two_rounds(site)]
    site.run(*tasks, words=AHEAD)
    assert np.array_equal(site.steps[6].before, site.steps[0].before)
    assert capfd.readouterr().err.count("without a head start, because FedProx") == 1
