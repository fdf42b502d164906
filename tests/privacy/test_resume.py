"""If a round with a privacy budget is interrupted and continued, the privacy ledger also counts the
steps before the interruption.
"""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch
from torch import nn

from fedoperator.cli import main
from fedtrain.errors import ContractError
from fedtrain.participant import checkpointing
from fedtrain.privacy import ledger
from fedtrain.privacy.local_noise import LocalRound
from tests.support.privacy.hospital import FORMS, PATIENTS, classify, records, watch_gradients
from tests.support.privacy.ledger_entries import LINE

pytestmark = pytest.mark.promise


class Interrupted(Exception):
    """Raised at the step at which a test simulates the kill of a pod."""


def attempt(hospital, number, *, until=99, before=lambda: None, **private):
    """Run an attempt that saves a checkpoint every second step; return the number of its steps."""
    steps = 0
    for rnd in hospital.enter(attempt=number):
        sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1, momentum=0.9)
        given = {"patients": None, "batch": 20, "microbatch": 1, **private}
        net, optimizer, loader = rnd.private(hospital.model, sgd, records(), **given)
        rnd.resume(optimizer=optimizer, every=2)
        for x, y in loader:
            nn.functional.cross_entropy(net(x), y).backward()
            optimizer.step()
            if not loader.ends_step:
                continue
            steps += 1
            if steps == until:
                before()
            rnd.step()
            if steps == until:
                raise Interrupted
        rnd.submit(samples=PATIENTS)
    return steps


def test_an_interrupted_round_takes_the_planned_steps_in_all(hospital):
    with pytest.raises(Interrupted):
        attempt(hospital, 1, until=5)
    assert [line.charged for line in hospital.ledger.lines] == [5]
    assert attempt(hospital, 2) == 2  # attempt 2 continues from the checkpoint of step 4
    assert [(line.attempt, line.charged) for line in hospital.ledger.lines] == [(1, 5), (2, 2)]


def test_a_killed_round_pays_again_for_half_a_minute_at_most(hospital, monkeypatch):
    steps = []
    monkeypatch.setattr(checkpointing, "time", SimpleNamespace(monotonic=lambda: 12 * len(steps)))
    monkeypatch.setattr(checkpointing.Checkpointer, "_saving_seconds", 0.0)

    def count_step(*_):
        steps.append(None)
        if len(steps) == 5:
            raise Interrupted

    def train(number):
        for rnd in hospital.enter(attempt=number):
            sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
            sgd.register_step_post_hook(count_step)
            rnd.train_privately(
                hospital.model, sgd, records(), loss=classify, patients=None, batch=20
            )
            rnd.submit(samples=PATIENTS)

    with pytest.raises(Interrupted):
        train(1)
    train(2)
    assert [line.charged for line in hospital.ledger.lines] == [5, 3]


def test_a_checkpoint_after_the_last_step_is_sent_for_free(hospital):
    with pytest.raises(Interrupted):
        attempt(hospital, 1, until=6)
    assert attempt(hospital, 2) == 0
    assert [line.charged for line in hospital.ledger.lines] == [6, 0]


@pytest.mark.parametrize(("lost", "charged"), [("ids.json", [6, 6]), ("ledger.json", [6])])
def test_the_steps_of_a_lost_record_are_charged_again(hospital, lost, charged):
    with pytest.raises(Interrupted):
        attempt(hospital, 1, until=5)
    (hospital.federation.scratch / "privacy" / lost).unlink()
    assert attempt(hospital, 2) == 2
    assert [line.charged for line in hospital.ledger.lines] == charged


@pytest.mark.parametrize("form", FORMS)
def test_each_step_is_in_the_ledger_before_its_first_record(hospital, form):
    sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
    steps, seen = watch_gradients(sgd), set()

    def loss(net, record):
        seen.add((len(steps), sum(line.charged for line in hospital.ledger.lines)))
        return classify(net, record)

    hospital.train_by(form, loss, sgd, records())
    assert seen == {(taken, taken + 1) for taken in range(6)}


def test_each_attempt_that_continues_a_checkpoint_draws_new_noise(hospital):
    with pytest.raises(Interrupted):
        attempt(hospital, 1, until=5)
    saved = hospital.federation.scratch / "digits-0123-456" / "north" / "midround"
    kept = saved.rename(saved.with_name("kept"))
    updates = []
    for number in (2, 3):
        shutil.copytree(kept, saved)
        assert attempt(hospital, number) == 2
        updates.append(hospital.update(attempt=number))
    assert any((updates[0][name] != updates[1][name]).any() for name in updates[0])
    assert [line.charged for line in hospital.ledger.lines] == [5, 2, 2]


def test_weights_that_were_changed_before_an_interruption_are_not_sent(hospital):
    def by_hand():
        hospital.model[0].bias.data += 1

    with pytest.raises(Interrupted):
        attempt(hospital, 1, until=4, before=by_hand)
    with pytest.raises(ContractError, match=r"tensor '0\.bias' was changed outside"):
        attempt(hospital, 2)
    assert hospital.sent() == []


def test_a_checkpoint_of_steps_with_another_noise_is_not_used(hospital, capfd):
    with pytest.raises(Interrupted):
        attempt(hospital, 1, until=4)
    (hospital.federation.scratch / "privacy" / "ledger.json").unlink()  # or the batch is fixed
    assert attempt(hospital, 2, batch=30) == 4  # attempt 2 begins at step 1, without the checkpoint
    assert "a different noise level" in capfd.readouterr().err


def test_a_checkpoint_with_the_noise_of_an_earlier_version_is_not_used(
    hospital, monkeypatch, capfd
):
    save = LocalRound.state_dict
    with monkeypatch.context() as patch:
        released = ("event", "taken", "changed")
        patch.setattr(LocalRound, "state_dict", lambda r: {k: save(r)[k] for k in released})
        with pytest.raises(Interrupted):
            attempt(hospital, 1, until=4)
    assert attempt(hospital, 2) == 6
    assert "predictable noise" in capfd.readouterr().err


def test_a_backup_from_the_middle_of_an_accepted_attempt_must_be_completed(hospital):
    uid, folder = "4f0c1d2e-0000", hospital.federation.scratch
    ledger.record(folder, replace(LINE, uid=uid, taken=1))
    assert not hospital.ledger.has_attempt(uid, 1, 1)
    assert main.main(["privacy", "recover", uid, "--round=1", f"--folder={folder}"]) == 0
    assert [line.charged for line in hospital.ledger.lines] == [LINE.steps]


def test_a_checkpoint_cannot_take_back_steps_of_the_same_attempt(hospital):
    with pytest.raises(Interrupted):
        attempt(hospital, 1, until=2)
    for rnd in hospital.enter(attempt=2):
        sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.1)
        next(iter(rnd.private(hospital.model, sgd, records(), patients=None, batch=20)[2]))
        with pytest.raises(ContractError, match="before the first private step"):
            rnd.resume(optimizer=sgd)
        break


def test_resume_before_private_is_refused(hospital):
    for rnd in hospital.enter():
        with pytest.raises(ContractError, match=r"call rnd\.private before rnd\.resume"):
            rnd.resume()
        break
