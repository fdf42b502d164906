"""The recipes' loop uses the documented optimizer, survives SIGTERM, and keeps to a budget."""

import json
import signal
from dataclasses import replace

import numpy as np
import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook

from fedtrain.contract import Exit
from fedtrain.distributed import collective
from fedtrain.errors import ContractError
from fedtrain.privacy import budget, ledger
from fedtrain.recipes.sft.objective import NextTokenObjective
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.training.batches import pad_records
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from fedtrain.recipes.training.private import PrivateLoop
from fedtrain.supervisor.heartbeat import Heartbeat
from tests.support.participant.progress import watch_progress
from tests.support.privacy.hospital import BUDGET
from tests.support.privacy.language import watch_steps
from tests.support.recipes.sft import RECORDS, Site, a_model, distance

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(budget, "draw_noise", lambda _: 120.0)
    monkeypatch.setattr(collective, "skip_shutdown_barrier", lambda: None)
    site = Site(tmp_path, monkeypatch)
    site.begin("--one-record-per-patient")
    return site


def make_private(task):
    return replace(task, budget=BUDGET, unit="Samples")


def test_a_step_is_adamw_on_the_clipped_gradient_plus_the_proximal_term(site, capfd):
    task = replace(site.task(steps=10, batchSize=RECORDS), strategy="FedProx", proximal=0.5)
    site.run(task)
    model, batch, losses, norms = a_model(), pad_records(site.records()), [], []
    pairs = [(weight, weight.detach().clone()) for _, weight in sorted(model.named_parameters())]
    optimizer = torch.optim.Adam(model.parameters(), 0.01, betas=(0.9, 0.999), eps=1e-8)
    for _ in range(10):
        optimizer.zero_grad()
        (loss := model(**batch).loss).backward()
        losses.append(loss.item())
        norms.append(torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0))
        for weight, start in pairs:
            weight.grad += 0.5 * (weight.detach() - start)
        optimizer.step()
    assert max(norms) > 2
    expected = torch.cat([(weight.detach() - start).flatten() for weight, start in pairs])
    assert distance(site.update(task), expected.numpy()) < 1e-4
    receipt = site.exchange.receipt(task)
    assert receipt.samples == 10 * batch["attention_mask"].sum()
    assert receipt.metrics["loss"] == pytest.approx(np.mean(losses), rel=1e-5)
    line = f"round {task.round}, step 10 of 10: loss {receipt.metrics['loss']:.4f}"
    assert line in "".join(capfd.readouterr())


@pytest.mark.parametrize("private", [False, True])
def test_a_round_continues_after_sigterm(site, private):
    tasks = [site.task(1, attempt, steps=4, schedule="Linear") for attempt in (1, 2, 3)]
    whole, stopped, resumed = map(make_private, tasks) if private else tasks
    with watch_steps(site.patch) as steps:
        site.run(whole)
        stopping = register_optimizer_step_pre_hook(lambda *_: signal.raise_signal(signal.SIGTERM))
        with stopping, pytest.raises(SystemExit, match=str(int(Exit.TRY_AGAIN))):
            site.run(stopped)
        assert 4 < len(steps) < 8
        site.run(resumed)
    assert [rate for _, rate in steps[4:]] == [rate for _, rate in steps[:4]]
    assert np.array_equal(site.update(resumed), site.update(whole))
    assert site.exchange.receipt(resumed).metrics == site.exchange.receipt(whole).metrics
    if private:
        (file,) = site.federation.scratch.rglob("metrics.jsonl")
        first, second = (json.loads(line) for line in file.read_text().splitlines())
        assert first | {"attempt": 3} == second


@pytest.mark.parametrize("private", [False, True])
def test_hang_detection_covers_the_first_step_but_not_the_preparation(site, private):
    loop = PrivateLoop if private else OrdinaryLoop
    beats, seen, prepare, take = [False], {}, SFT.prepare_records, loop._take_step

    def note_preparation(*given, **named):
        seen["preparation"] = beats[-1]
        return prepare(*given, **named)

    def note_step(*given):
        seen["step"] = beats[-1]
        return take(*given)

    site.patch.setattr(Heartbeat, "beat", lambda *_, watched, saves: beats.append(watched))
    site.patch.setattr(SFT, "prepare_records", note_preparation)
    site.patch.setattr(loop, "_take_step", note_step)
    task = site.task(steps=1)
    site.run(make_private(task) if private else task)
    assert seen == {"preparation": False, "step": True}


@pytest.mark.promise
def test_a_private_pass_is_paid_for_and_finds_no_trace_of_an_earlier_one(site):
    compute, seen = NextTokenObjective.compute_losses, []

    def leave_trace(objective, model, batch):
        frequencies = model.model.rotary_emb.inv_freq
        if batch["input_ids"][0, 0]:  # a made-up record begins with token 0
            seen.append((len(ledger.read(site.federation.scratch).lines), float(frequencies[0])))
        frequencies += 1
        return compute(objective, model, batch)

    site.patch.setattr(NextTokenObjective, "compute_losses", leave_trace)
    with watch_steps(site.patch):
        site.run(make_private(site.task(steps=2)), words=("--micro-batch-size=1",))
    assert len(seen) == 10
    assert all(lines > 0 and frequency == 1 for lines, frequency in seen)


@pytest.mark.promise
def test_a_process_with_a_budget_refuses_a_later_task_without_one(site):
    with pytest.raises(ContractError, match="budget"):
        site.run(make_private(site.task(steps=1)), plain := site.task(2, steps=1))
    assert not (site.exchange.root / plain.output / "update.safetensors").exists()


@pytest.mark.parametrize("private", [False, True])
def test_a_round_reports_its_progress_by_itself(site, tmp_path, private):
    seen, task = watch_progress(site.patch, tmp_path), site.task(steps=4)
    site.run(make_private(task) if private else task)
    stages = list(dict.fromkeys(record.stage for record in seen))
    assert stages == ["Loading", "Training", "ReadingData", "Uploading"]
    last = [record for record in seen if record.stage == "Training"][-1]
    assert (last.step, last.total, last.unit) == (4, 4, "Records" if private else "Tokens")
    if not private:
        assert last.loss == pytest.approx(site.exchange.receipt(task).metrics["loss"], rel=1e-3)
