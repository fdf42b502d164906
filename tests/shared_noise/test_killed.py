"""A kill at any write of a round with shared noise still ends with a model and the right totals.

Each killed step runs in a forked process, which ends without any clean-up.
"""

import contextlib
import copy
import itertools
import json
import os
import shutil
from dataclasses import replace

import numpy as np
import pytest

from benchmarks.harness.sealed_federation import UID
from fedoperator.sites.agent import privacy_ledgers
from fedoperator.sites.agent.outgoing_files import Output
from fedoperator.sites.records import storage
from fedtrain.contract import LEDGER_ENV, ROOT_ENV, UPDATE_FILE, training_folder
from fedtrain.privacy import accounting, ledger
from tests.support.privacy import forks
from tests.support.privacy.sharing import SharingFederation, script
from tests.support.sites.ledger_site import LedgerSite
from tests.support.sites.offers import an_offer
from tests.support.tiers import some

pytestmark = [pytest.mark.processes, pytest.mark.promise]

KILLED, DELTA = 9, 1e-5
OPENED = [("north", 1), ("south", 1)]
STEPS = {
    "gather": lambda one: one.gather(one.names),
    "first holder": lambda one: one.open("north", ["north"]),
    "second holder": lambda one: one.open("south", ["south"]),
    "aggregate": lambda one: one.publish(OPENED, candidates=tuple((n, 1) for n in one.names)),
}


class AtSite(SharingFederation):
    """A federation whose exchange is that of north's site, so that no update has to travel."""

    @property
    def root(self):
        return self.folder / "site" / "exchange" / training_folder("digits", UID)

    def enter(self, task):
        super().enter(task)
        self.patch.setenv(ROOT_ENV, str(self.root))  # which differs in a duplicate


@pytest.fixture
def federation(tmp_path, monkeypatch):
    """A round in which everybody but north has sent an update."""
    made = AtSite(folder=tmp_path / "begun", patch=monkeypatch, rate=0.5)
    for name in made.names[1:]:
        made.take_part(name, script())
    return made


def duplicate(federation, name):
    copied = copy.copy(federation)
    copied.folder = federation.folder.with_name(name)
    shutil.copytree(federation.folder, copied.folder)
    return copied


@contextlib.contextmanager
def dying(left):
    """Die before a flush or a rename, once the iterator `left` gives 0. Every write ends with a
    flush, so this covers the moments before and after each."""

    def wrap(real):
        return lambda *given, **named: real(*given, **named) if next(left) else os._exit(KILLED)

    with pytest.MonkeyPatch.context() as patch:
        for name in ("fsync", "replace"):
            patch.setattr(os, name, wrap(getattr(os, name)))
        yield


def kill_everywhere(federation, act, first=0, stride=1):
    """Yield a copy of the federation for each point at which `act(copy, left)` can be killed, and
    at last one in which it was not. `first` and `stride` choose among the points."""
    for point in itertools.count(first, stride):
        one = duplicate(federation, f"killed-{point}")

        def run(one=one, point=point):
            act(one, itertools.count(point, -1))
            return 0

        code = forks.end(forks.start(run))
        assert code in (0, KILLED)
        yield one
        if code == 0:
            assert point > max(first, 2), "every step has several points"
            return


def assert_totals(federation, folder, updates):
    share = federation.share
    found = ledger.read(folder).totals(DELTA)
    assert found.sealed == accounting.epsilon([(share.noise, share.rate, 1)], DELTA)
    assert found.unsealed == accounting.epsilon([(share.deviation, share.rate, updates)], DELTA)
    for_earlier_versions = json.loads(ledger.read_files(folder)[ledger.LEDGER_FILE])["lines"]
    assert len(for_earlier_versions) == 1


def assert_model(federation):
    """Finish the round, and check that the masks cancel and that the model has moved."""
    first = federation.model
    federation.finish_round()
    assert federation.model.digest != first.digest
    updates = [federation.read_update(name) for name in federation.names]
    for tensor, total in federation.read_sum().items():
        np.testing.assert_array_equal(total, sum(update[tensor] for update in updates))


def test_a_participant_is_charged_for_every_update_that_it_has_begun_to_write(federation):
    def train(one, left):
        with dying(left):
            one.take_part("north", script())

    states = set()
    for one in kill_everywhere(federation, train):
        charged = len(ledger.read(one.scratch("north")).shared)
        written = len(list((one.root / "updates" / "north").rglob(UPDATE_FILE)))
        is_published = (one.root / one.train_task("north").output).exists()
        states.add((charged, written, is_published))

        one.take_part("north", script())
        assert_totals(one, one.scratch("north"), updates=charged + (not is_published))
        assert_model(one)
    assert states == {(0, 0, False), (1, 0, False), (1, 1, False), (1, 1, True)}


@pytest.mark.parametrize("step", some(list(STEPS), of=4))
def test_the_later_steps_make_the_same_model_and_charge_nothing(federation, step):
    federation.take_part("north", script())
    steps, index = list(STEPS.values()), list(STEPS).index(step)
    for earlier in steps[:index]:
        earlier(federation)

    def act(one, left):
        with dying(left):
            steps[index](one)

    models = set()
    for one in kill_everywhere(federation, act):
        for later in steps[index:]:
            later(one)
        models.add(one.model.digest)
        for name in one.names:
            assert_totals(one, one.scratch(name), updates=1)
    assert len(models) == 1
    assert federation.model.digest not in models


def serve(federation, left=None):
    """What a newly started agent does for north's task, up to the upload. Returns the site."""
    site = LedgerSite(federation.folder / "site")
    work = replace(an_offer(), task=federation.train_task("north"))
    left = left or itertools.repeat(1)
    with dying(left):
        site.end_tasks()
        assert site.copies.hand_out(work, site.given) is None
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(LEDGER_ENV, str(site.copy(work)))
        federation.take_part("north", script())
    with dying(left):
        site.end_tasks()
        assert site.withheld(work) is None
    output = Output.read(site.folder.exchange, storage.output_folder(site.folder, work), work, None)
    assert privacy_ledgers.check_output(site.folder, work, site.given, output) is None
    return site


@pytest.mark.parametrize("first", some(range(5), of=5))
def test_a_sites_agent_charges_an_update_once(federation, first):
    LedgerSite(federation.folder / "site").end_tasks()

    for one in kill_everywhere(federation, serve, first, stride=5):
        site = serve(one)
        assert_totals(one, site.known.folder / "north", updates=1)
        assert_model(one)
