"""Rounds continue one order of the records, so that an epoch learns each of them exactly once."""

import itertools
import json
import random
from collections import Counter
from dataclasses import replace

import numpy as np
import pytest

from fedtrain import Round
from fedtrain.contract import BASE_ENV, DATA_ENV, SCRATCH_ENV, count_drawn, count_steps, history
from fedtrain.errors import ContractError
from fedtrain.participant.exchange_store import Store
from fedtrain.recipes.parameters import read_parameters
from fedtrain.recipes.sft.objective import NextTokenObjective
from fedtrain.recipes.training import context, time_limit
from fedtrain.recipes.training.batches import RoundBatches
from fedtrain.supervisor import task_warnings
from tests.support.privacy.hospital import BUDGET
from tests.support.recipes.sft import Site, distance, write_script

pytestmark = pytest.mark.thorough

WORDS = list(itertools.product(range(5, 17), (17, 18)))


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A participant whose records each have two words of their own. `seen` gets those words."""
    site, compute = Site(tmp_path, monkeypatch), NextTokenObjective.compute_losses
    rows = ({"prompt": f"w{first} w{last}", "completion": "w19"} for first, last in WORDS)
    (site.data / "train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    site.seen = []

    def note_words(objective, model, batch):
        site.seen += map(tuple, batch["input_ids"][:, 1:3].tolist())
        return compute(objective, model, batch)

    monkeypatch.setattr(NextTokenObjective, "compute_losses", note_words)
    return site


def take_seen(site):
    seen, site.seen = site.seen, []
    return seen


def test_the_slices_of_all_rounds_and_ranks_are_whole_epochs():
    generator = random.Random(0)
    for _ in range(200):
        rounds, epochs, world = (generator.randint(1, most) for most in (9, 3, 3))
        size, batch_size = generator.randint(rounds, 40), generator.randint(1, 9)
        records = [{"input_ids": [n], "labels": [n]} for n in range(size)]
        length = {"steps": None, "epochs": epochs / rounds, "batch_size": batch_size}
        ends = [count_drawn(number, size, **length) for number in range(rounds + 1)]
        seen = Counter()
        for (start, end), rank in itertools.product(itertools.pairwise(ends), range(world)):
            share = {"start": start, "count": end - start, "rank": rank, "world": world}
            for batch in RoundBatches(records=records, batch_size=batch_size, seed=7, **share):
                seen.update(batch["input_ids"].flatten().tolist())
        assert seen == dict.fromkeys(range(size), epochs)


def test_a_round_of_epochs_spreads_its_records_evenly_and_resumes_anywhere():
    generator = random.Random(0)
    for _ in range(200):
        count, batch_size, world = (generator.randint(1, most) for most in (99, 16, 5))
        records = [{"input_ids": [n], "labels": [n]} for n in range(count)]
        steps = count_steps(count, batch_size)
        sizes = {"count": count, "batch_size": batch_size, "steps": steps}
        whole = RoundBatches(records=records, seed=7, **sizes)

        def list_steps(done, whole=whole, world=world):
            ranks = (replace(whole, rank=rank, world=world, done=done) for rank in range(world))
            return [
                sorted(n for batch in step for n in batch["input_ids"].flatten().tolist())
                for step in zip(*ranks, strict=True)
            ]

        taken, done = list_steps(0), generator.randint(0, steps)
        sizes = list(map(len, taken))
        assert len(taken) >= min(count, 8)
        assert max(sizes) <= min(batch_size, min(sizes) + 1)
        assert sorted(itertools.chain(*taken)) == list(range(count))
        assert list_steps(done) == taken[done:]


@pytest.mark.processes
@pytest.mark.parametrize("fsdp", [False, True], ids=["ddp", "fsdp"])
def test_the_floor_of_steps_works_with_more_ranks_than_records_in_a_batch(site, fsdp):
    site.begin("--lora")
    site.run(one := site.task(epochs=1 / 3))
    two = site.task(1, 2, epochs=1 / 3, fsdp=fsdp)
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    ended = site.exchange.run(write_script(site), two, processes=2, arguments=site.words, env=env)
    assert ended.code == 0, ended.log
    assert site.exchange.receipt(two).steps == len(take_seen(site)) == 8
    assert distance(site.update(two), site.update(one)) < 1e-3


@pytest.mark.parametrize("resident", [True, False], ids=["resident", "per round"])
@pytest.mark.parametrize(
    ("rounds", "length"), [(3, {"steps": 2, "batchSize": 4}), (5, {"epochs": 0.2, "batchSize": 3})]
)
def test_an_epoch_in_several_rounds_learns_each_record_once(site, capfd, resident, rounds, length):
    site.begin()
    tasks = [site.task(n + 1, rounds=2 * rounds, **length) for n in range(2 * rounds)]
    for group in [tasks] if resident else [[task] for task in tasks]:
        site.run(*group)
    first, second = site.seen[: len(WORDS)], site.seen[len(WORDS) :]
    assert sorted(first) == sorted(second) == WORDS
    assert first != second
    assert "all rounds together" not in capfd.readouterr().err


def test_a_sampled_member_continues_after_its_own_updates_and_is_not_warned(site, capfd):
    site.begin()
    name, sample = site.task().participant, {"rounds": 10, "epochs": 2 / 3, "expectedRounds": 3}
    numbers = enumerate((2, 6, 7))
    site.run(*(site.task(at, earlierUpdates={name: n, "other": 1}, **sample) for n, at in numbers))
    assert Counter(site.seen) == dict.fromkeys(WORDS, 2)
    assert "all rounds together" not in capfd.readouterr().err


@pytest.mark.promise
def test_no_count_of_updates_makes_a_member_train_on_less_than_the_others(site):
    site.begin()
    site.run(site.task(2, epochs=0.5, earlierUpdates={site.task().participant: 10**30}))
    assert len(site.seen) == len(WORDS) / 2


@pytest.mark.parametrize("counts", [3, {"north": -1}, {"north": 0.5}, {"north": True}])
def test_earlier_updates_must_be_counts(counts):
    with pytest.raises(ContractError, match=r"^earlierUpdates") as raised:
        read_parameters("SFT", {"earlierUpdates": counts}, lora=False)
    assert raised.value.reason == "BadParameter"


def test_a_duration_counts_only_the_rounds_that_a_sampled_member_can_expect(site, capfd):
    site.begin()
    site.patch.setattr(time_limit, "monotonic", itertools.count(0, 30).__next__)
    for attempt, expected in enumerate((12, 13), 1):
        site.run(site.task(1, attempt, rounds=50, expectedRounds=expected, seconds=60, batchSize=4))
        assert ("train for 4.4 epochs" in capfd.readouterr().err) == (expected == 13)


def test_an_interrupted_round_continues_its_slice(site):
    site.begin()
    whole, broken, resumed = (site.task(2, attempt, steps=4, batchSize=2) for attempt in (1, 2, 3))
    site.run(whole)
    expected, resume, step = take_seen(site), Round.resume, Round.step

    def stop_after_two(rnd):
        step(rnd)
        if len(site.seen) == 4:
            raise TimeoutError

    with site.patch.context() as patch:
        patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=2, **parts))
        patch.setattr(Round, "step", stop_after_two)
        with pytest.raises(TimeoutError):
            site.run(broken)
    site.run(resumed)
    assert site.seen == expected
    assert np.array_equal(site.update(resumed), site.update(whole))


@pytest.mark.promise
def test_nobody_can_repeat_the_order_without_the_sealing_secret(site):
    site.begin()
    orders = []
    for attempt, secret in enumerate(("", "one", "other", "one"), 1):
        site.patch.setattr(Store, "seed_secret", lambda _, secret=secret: secret)
        site.run(site.task(2, attempt, steps=8, batchSize=1))
        orders.append(tuple(take_seen(site)))
    assert orders[1] == orders[3]
    assert len(set(orders)) == 3


@pytest.mark.parametrize("has_scratch", [True, False])
def test_a_duration_continues_from_the_position_on_the_scratch(site, has_scratch):
    site.begin()
    if not has_scratch:
        site.patch.delenv(SCRATCH_ENV)
    for number, attempt, seconds in ((1, 1, 30), (2, 1, 10), (2, 2, 20), (4, 1, 60)):
        site.patch.setattr(time_limit, "monotonic", itertools.count(0, seconds).__next__)
        if attempt == 2:  # A second attempt begins where the first did.
            del site.seen[8:]
        site.run(site.task(number, attempt, seconds=60, batchSize=4))
    assert len(site.seen) == len(WORDS)
    assert (sorted(site.seen) == WORDS) == has_scratch


@pytest.mark.parametrize("has_scratch", [True, False])
@pytest.mark.parametrize(("rounds", "warns"), [(12, False), (13, True)])
def test_a_duration_warns_from_round_1_of_more_than_four_epochs(
    site, capfd, has_scratch, rounds, warns
):
    site.begin()
    if not has_scratch:
        site.patch.delenv(SCRATCH_ENV)
    site.patch.setattr(task_warnings, "leave", (left := []).append)
    site.patch.setattr(time_limit, "monotonic", itertools.count(0, 30).__next__)
    site.run(*(site.task(number, rounds=rounds, seconds=60, batchSize=4) for number in (1, 2)))
    assert left == ["RecordsRepeated"] * 2 * warns
    assert capfd.readouterr().err.count("train for 4.4 epochs") == warns


def test_the_owner_is_told_if_the_training_covers_only_a_part(site, capfd):
    site.begin()
    site.run(site.task(steps=1, batchSize=2))
    warning = "warning: all rounds together train on 6 of 24 records (25%)"
    assert warning in capfd.readouterr().err
    assert warning in next(site.federation.scratch.rglob("data.log")).read_text()


@pytest.mark.parametrize(
    ("length", "epochs"), [({"rounds": 20}, 20), ({"rounds": 13, "steps": 1}, 4.4)]
)
def test_the_owner_is_told_in_round_1_of_more_than_four_epochs(site, capfd, length, epochs):
    site.begin()
    site.run(site.task(rounds=4))
    assert "all rounds together" not in capfd.readouterr().err
    site.run(site.task(1, 2, **length))
    assert f"warning: all rounds together train for {epochs} epochs" in capfd.readouterr().err


@pytest.mark.promise
@pytest.mark.parametrize("kind", ["open", "budget", "local only"])
def test_the_epochs_stay_with_the_owner_and_are_not_told_with_a_budget(site, capfd, kind):
    site.begin("--lora", "--one-record-per-patient")
    task = site.task(rounds=1000, steps=2, batchSize=4)
    if kind == "budget":
        rows = (site.data / "train.jsonl").read_text()
        (site.data / "train.jsonl").write_text(rows * 30)  # A budget needs a hundred people.
        task = replace(task, budget=BUDGET, unit="Samples")
    elif kind == "local only":  # Alone has as many rounds as its task's number.
        site.patch.setattr(context, "runs_local_only", lambda: True)
        task = replace(task, round=20)
    site.run(task)
    files = [*site.exchange.root.rglob("*"), *site.federation.scratch.rglob("*")]
    telling = {file.name for file in files if file.is_file() and b" epochs" in file.read_bytes()}
    assert telling == ({"data.log"} if kind == "open" else set())
    assert (" epochs" in "".join(capfd.readouterr())) == (kind == "open")
    assert set(site.exchange.receipt(task).metrics) <= {"loss"}


@pytest.mark.parametrize(("reading", "lines"), [(2, 1), (history.READING - 1, 0)])
def test_an_earlier_training_continues_as_a_new_one_and_says_if_tokens_may_differ(
    site, capfd, reading, lines
):
    site.patch.setattr(history, "READING", reading)
    site.begin()
    site.run(*(site.task(number, epochs=1 / 3) for number in (1, 2, 3)))
    assert len(set(site.seen)) == len(site.seen) == len(WORDS)
    assert capfd.readouterr().err.count("may have used other tokens") == lines
