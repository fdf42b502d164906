"""The loop of `rnd.private` runs once for each drawn person, but that number never reaches the
learning rate: step k gets the rate that it would get if each batch were a whole step."""

import pytest
import torch
from torch.optim import lr_scheduler

from fedtrain.errors import ContractError
from tests.support.privacy.hospital import classify, records, small_model

pytestmark = pytest.mark.promise

STEPS = 6


def set_by_hand(optimizer):
    def step(number):
        optimizer.param_groups[0]["lr"] = 0.1 / (number + 2)

    return step


def stepping(make, every=1):
    def prepare(optimizer):
        scheduler = make(optimizer)
        return lambda number: number % every or scheduler.step()

    return prepare


def warm_up_and_decay(optimizer):
    parts = [lr_scheduler.LinearLR(optimizer, 0.1), lr_scheduler.ExponentialLR(optimizer, 0.5)]
    return lr_scheduler.SequentialLR(optimizer, parts, [2])


SCHEDULES = {
    "decay": stepping(lambda optimizer: lr_scheduler.ExponentialLR(optimizer, 0.9)),
    "one cycle": stepping(lambda optimizer: lr_scheduler.OneCycleLR(optimizer, 1, 2 * STEPS)),
    "two phases": stepping(warm_up_and_decay),
    "every other batch": stepping(lambda optimizer: lr_scheduler.StepLR(optimizer, 1), every=2),
    "by hand": set_by_hand,
}


def watch(model):
    """An optimizer, and a list that gets the rate and the betas of each of its steps."""
    adam, seen = torch.optim.Adam(model.parameters(), lr=0.1), []
    group = adam.param_groups[0]
    adam.register_step_pre_hook(lambda *_: seen.append((group["lr"], group["betas"])))
    return adam, seen


def run_loop(net, optimizer, loader, step, on_batch=lambda: None):
    for number, record in enumerate(loader):
        classify(net, record).backward()
        optimizer.step()
        step(number)
        on_batch()


def run_whole_batches(name, rounds):
    model = small_model()
    adam, seen = watch(model)
    step = SCHEDULES[name](adam)
    for _ in range(rounds):
        run_loop(model, adam, [records()[:20]] * STEPS, step)
    return seen


@pytest.mark.thorough
@pytest.mark.parametrize("name", SCHEDULES)
def test_a_schedule_that_steps_after_every_batch_counts_steps_also_across_rounds(hospital, name):
    adam, seen = watch(hospital.model)
    step, before = SCHEDULES[name](adam), lr_scheduler.LRScheduler.step
    for number in (1, 2):
        for rnd in hospital.enter(number):
            run_loop(*rnd.private(hospital.model, adam, records(), patients=None, batch=20), step)
            rnd.submit(samples=1)
    assert seen == run_whole_batches(name, 2)
    assert lr_scheduler.LRScheduler.step is before


@pytest.mark.parametrize("microbatch", [None, 1, 7])
def test_a_scheduler_that_asks_the_loader_counts_steps(hospital, microbatch):
    adam, seen = watch(hospital.model)
    for rnd in hospital.enter():
        given = {"patients": None, "batch": 20, "microbatch": microbatch}
        net, optimizer, loader = rnd.private(hospital.model, adam, records(), **given)
        step = SCHEDULES["decay"](optimizer)
        run_loop(net, optimizer, loader, lambda n, s=step, it=loader: it.ends_step and s(n))
        rnd.submit(samples=1)
    assert seen == run_whole_batches("decay", 1)


def test_an_interrupted_round_continues_with_the_rates_of_its_steps(hospital):
    def attempt(number, until):
        for rnd in hospital.enter(attempt=number):
            sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
            sgd.register_step_pre_hook(lambda own, *_: rates.append(own.param_groups[0]["lr"]))
            net, optimizer, loader = rnd.private(
                hospital.model, sgd, records(), patients=None, batch=20
            )
            scheduler = lr_scheduler.ExponentialLR(optimizer, 0.5)
            rnd.resume(optimizer=optimizer, scheduler=scheduler, every=1)
            for record in loader:
                classify(net, record).backward()
                optimizer.step()
                scheduler.step()
                rnd.step()
                if len(rates) == until:
                    raise InterruptedError
            rnd.submit(samples=1)

    rates, before = [], lr_scheduler.LRScheduler.step
    with pytest.raises(InterruptedError):
        attempt(1, until=3)
    assert lr_scheduler.LRScheduler.step is before
    attempt(2, until=None)
    assert rates == pytest.approx([0.1 * 0.5**step for step in range(STEPS)])


def test_a_count_of_batches_that_may_reach_the_next_rounds_rate_is_refused(hospital):
    for rnd in hospital.enter():
        adam, _ = watch(hospital.model)
        parts = rnd.private(hospital.model, adam, records(), patients=None, batch=20)
        run_loop(*parts, lambda n, r=rnd, a=adam: (r.state.update(n=n), set_by_hand(a)(n)))
        with pytest.raises(ContractError, match=r"keeps rnd\.state") as raised:
            rnd.submit(samples=1)
    assert raised.value.reason == "OptimizerUnsupported"
    assert hospital.sent() == []
