"""After any crash, the participant's privacy ledger has a line for each update that has reached the
exchange.

Each attempt runs in a process forked from the test's process, and ends without any clean-up.
"""

import os
import random
from dataclasses import replace

import pytest

from fedtrain.distributed.shared_file import SharedWriter
from fedtrain.errors import DataError
from fedtrain.participant.session import Session
from fedtrain.privacy import ledger
from fedtrain.privacy.budget import AttemptBudget
from fedtrain.privacy.step_meter import StepMeter
from tests.support.privacy import forks
from tests.support.privacy.hospital import train
from tests.support.tiers import some

pytestmark = [pytest.mark.processes, pytest.mark.promise]

POINTS = ("training", "before the line", "after the line", "first bytes", "published", "never")
KILLED, SPENT = 9, 65


def dies(owner, name, *, after):
    """Make the process die before or after a call of a function."""
    real = getattr(owner, name)

    def patched(*given, **named):
        if after:
            real(*given, **named)
        os._exit(KILLED)

    setattr(owner, name, patched)


def publish_first():
    """Make an attempt publish its update before it writes the ledger's line."""
    charge, publish, calls = StepMeter.charge, Session.publish, []

    def later(meter, taken):
        calls.append((meter, taken))
        return 1.0

    def both(session, act):
        publish(session, act)
        charge(*calls[-1])

    StepMeter.charge, Session.publish = later, both


def attempt(hospital, number, trial, point, *, wrong_order=False):
    """One attempt in a process that dies at `point`; return the process's exit code."""

    def body(net, optimizer, loader):
        train(net, optimizer, loader)
        if point == "training":
            os._exit(KILLED)

    def act():
        if wrong_order:
            publish_first()
        match point:
            case "before the line":
                dies(AttemptBudget, "spend", after=False)
            case "after the line":
                dies(AttemptBudget, "spend", after=True)
            case "first bytes":
                dies(SharedWriter, "write", after=True)
            case "published":
                dies(Session, "publish", after=True)
        try:
            hospital.train(number, trial, body=body)
        except DataError as error:
            return SPENT if error.reason == "BudgetSpent" else 1
        return 0

    return forks.end(forks.start(act))


def shown(hospital):
    """The number of attempts that have written an update file to the exchange, including attempts
    that died.
    """
    files = (hospital.federation.exchange.root / "updates").rglob("update.safetensors")
    return len({path.parent for path in files})


def play(hospital, seed, length, **how):
    """Run `length` attempts that die at random points; return (updates on the exchange, ledger
    lines) after each attempt.
    """
    chance, number, trial, history = random.Random(seed), 1, 1, []
    for _ in range(length):
        point = chance.choice(POINTS)
        code = attempt(hospital, number, trial, point, **how)
        assert code in (0, KILLED, SPENT), f"{point}: {code}"
        history.append((shown(hospital), len(hospital.ledger.lines)))
        match chance.choice(("the same attempt", "another attempt", "the next round")):
            case "another attempt":
                trial += 1
            case "the next round":
                number, trial = number + 1, 1
    return history


@pytest.mark.parametrize("seed", some(range(4), of=2))
def test_the_exchange_never_shows_an_update_that_the_ledger_lacks(hospital, seed):
    history = play(hospital, seed, length=8)
    assert all(updates <= lines for updates, lines in history), history
    assert hospital.ledger.epsilon(1e-5) <= 8


def test_the_wrong_order_shows_updates_that_the_ledger_lacks(hospital):
    """If attempts publish before they write the ledger's line, the exchange has more updates than
    the ledger has lines.
    """
    history = play(hospital, 0, length=8, wrong_order=True)
    assert any(updates > lines for updates, lines in history), history


@pytest.mark.parametrize(
    ("point", "lines", "updates"),
    [
        ("training", 1, 0),
        ("before the line", 0, 0),
        ("after the line", 1, 0),
        ("first bytes", 1, 1),
        ("published", 1, 1),
    ],
)
def test_an_attempt_counts_as_soon_as_it_may_take_a_step(hospital, point, lines, updates):
    assert attempt(hospital, 1, 1, point) == KILLED
    assert (len(hospital.ledger.lines), shown(hospital)) == (lines, updates)


def test_two_processes_cannot_spend_the_last_round_together(hospital):
    """Two attempts begin although the budget suffices for only one of them; the attempt that
    charges second takes no step.
    """
    for number in (1, 2, 3):
        hospital.train(number)

    def meanwhile(net, optimizer, loader):
        other = replace(hospital.ledger.lines[0], round=4, attempt=1)
        ledger.record(hospital.federation.scratch, other)
        next(iter(loader))

    with pytest.raises(DataError, match="one more round would take north to epsilon") as raised:
        hospital.train(4, 2, body=meanwhile)
    assert raised.value.reason == "BudgetSpent"
    assert (shown(hospital), len(hospital.ledger.lines)) == (3, 4)
