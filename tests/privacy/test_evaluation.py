"""With a privacy budget, a participant's evaluation stays on its scratch and spends nothing."""

import json
import shutil

import pytest
import torch
import torch.distributed as dist

from fedtrain import LabelCounts, rounds
from fedtrain.contract import LEDGER_ENV, SCRATCH_ENV, TRIAL_ENV
from fedtrain.errors import ContractError, DataError
from fedtrain.privacy import ledger
from tests.support.participant.exchange import Exchange
from tests.support.privacy import forks
from tests.support.privacy.hospital import BUDGET

pytestmark = pytest.mark.promise

RESULT = {"samples": 31719, "mean_age": 61.37, "broken": float("nan")}
SECRETS = ("31719", "mean_age", "61.37", "broken")


def evaluate(hospital, result):
    """Evaluate with a function that returns `result`, or raises it."""

    def measure(_):
        if isinstance(result, BaseException):
            raise result
        return result

    task = hospital.federation.exchange.evaluate(budget=hospital.budget)
    hospital.federation.perform(task)
    assert list(rounds(hospital.model, evaluate=measure)) == []
    return hospital.federation.exchange.receipt(task)


def kept(scratch):
    (file,) = scratch.rglob("evaluations.jsonl")
    return json.loads(file.read_text())


@pytest.mark.parametrize("samples", [31719, 0])
def test_the_results_go_to_the_scratch_and_the_receipt_has_no_numbers(hospital, capfd, samples):
    receipt = evaluate(hospital, RESULT | {"samples": samples})
    assert (receipt.samples, receipt.metrics, receipt.seconds, receipt.epsilon) == (0, {}, 0, None)
    line = {"round": 0, "attempt": 1, "samples": samples, "metrics": {"mean_age": 61.37}}
    assert kept(hospital.federation.scratch) == line
    log = "".join(capfd.readouterr())
    assert "evaluations.jsonl" in log
    assert not [word for word in SECRETS if word in log]


def test_counts_by_label_are_not_published(hospital, capfd):
    counts = LabelCounts.from_predictions([0, 1], [0, 0], ["measles", "mumps"])
    assert evaluate(hospital, {"counts": counts}).metrics == {}
    (output,) = hospital.federation.exchange.root.rglob("evaluation-1")
    assert [file.name for file in output.iterdir()] == ["receipt.json"]
    assert kept(hospital.federation.scratch)["metrics"] == counts.compute_scores()
    (line,) = next(hospital.federation.scratch.rglob("labels.jsonl")).read_text().splitlines()
    measles = {"label": "measles", "precision": 0.5, "recall": 1, "f1": 2 / 3, "support": 1}
    assert json.loads(line)["labels"][0] == measles
    assert "measles" not in "".join(capfd.readouterr())


def test_it_spends_nothing_and_runs_although_the_limit_is_used_up(hospital):
    hospital.train()
    ledger.set_limit(hospital.federation.scratch, 0.1, 1e-5)
    before = hospital.ledger
    evaluate(hospital, RESULT)
    assert hospital.ledger == before


@pytest.mark.parametrize(
    "result",
    [
        ValueError("Erika Example"),
        DataError("UnusableRecords", "Erika Example"),
        SystemExit("Erika Example"),
        {"samples": torch.tensor(31719.0)},
    ],
    ids=lambda result: type(result).__name__,
)
def test_a_failed_evaluation_looks_like_any_other_and_its_error_stays(hospital, capfd, result):
    capfd.readouterr()
    good = evaluate(hospital, RESULT), capfd.readouterr()
    (output,) = hospital.federation.exchange.root.rglob("evaluation-1")
    shutil.rmtree(output)
    next(hospital.federation.scratch.rglob("evaluations.jsonl")).unlink()
    assert (evaluate(hospital, result), capfd.readouterr()) == good
    line = kept(hospital.federation.scratch)
    assert line["metrics"] == {}
    assert ("a Tensor" if isinstance(result, dict) else "Erika Example") in line["error"]


def test_at_a_site_the_error_is_also_in_the_log(hospital, monkeypatch, tmp_path, capfd):
    monkeypatch.setenv(LEDGER_ENV, str(tmp_path / "ledger"))
    evaluate(hospital, ValueError("Erika Example"))
    assert "Erika Example" in capfd.readouterr().err


def test_a_trial_shows_the_error_to_the_owner(hospital, monkeypatch):
    monkeypatch.setenv(TRIAL_ENV, "1")
    with pytest.raises(ValueError, match="Erika"):
        evaluate(hospital, ValueError("Erika Example"))


@pytest.mark.processes
def test_an_error_on_one_of_two_ranks_is_acknowledged_and_kept(hospital, tmp_path, capfd):
    def run_rank(rank):
        dist.init_process_group("gloo", f"file://{tmp_path}/store", rank=rank, world_size=2)
        evaluate(hospital, ValueError("Erika Example") if rank else RESULT)
        return 0

    ranks = [forks.start(lambda r=rank: run_rank(r)) for rank in (0, 1)]
    assert [forks.end(child) for child in ranks] == [0, 0]
    assert "Erika" in kept(hospital.federation.scratch)["error"]
    log = "".join(capfd.readouterr())
    assert not [word for word in ("Erika", *SECRETS[1:]) if word in log]


def test_it_needs_a_scratch_volume(hospital, monkeypatch):
    monkeypatch.delenv(SCRATCH_ENV)
    with pytest.raises(ContractError, match="set scratch for north"):
        evaluate(hospital, RESULT)
    assert hospital.sent() == []


SCRIPT = """
import torch
from fedtrain import rounds

result = {"samples": 31719, "mean_age": 61.37, "broken": float("nan")}
for rnd in rounds(torch.nn.Linear(2, 1), evaluate=lambda _: result):
    pass
"""


@pytest.mark.processes
def test_two_ranks_leave_nothing_in_the_message_the_log_or_the_exchange(tmp_path):
    exchange, scratch = Exchange(tmp_path), tmp_path / "scratch"
    try:
        exchange.publish_initial(SCRIPT)
        task = exchange.evaluate(budget=BUDGET)
        ended = exchange.run(SCRIPT, task, processes=2, env={SCRATCH_ENV: str(scratch)})
    finally:
        exchange.stop()
    assert ended.code == 0, ended.log
    assert ended.message.result == {"samples": 0, "metrics": {}}
    seen = ended.log + exchange.receipt(task).to_json()
    assert not [word for word in SECRETS[1:] if word in seen]
    assert kept(scratch)["samples"] == 31719
