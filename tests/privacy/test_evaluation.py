"""With a privacy budget, a participant's evaluation stays on its scratch and spends nothing."""

import json

import pytest
import torch

from fedtrain import rounds
from fedtrain.contract import SCRATCH_ENV
from fedtrain.errors import ContractError
from fedtrain.privacy import ledger
from tests.support.participant.exchange import Exchange
from tests.support.privacy.hospital import BUDGET

RESULT = {"samples": 31719, "mean_age": 61.37, "broken": float("nan")}
SECRETS = ("31719", "mean_age", "61.37", "broken")


def evaluate(hospital, result):
    task = hospital.federation.exchange.evaluate(budget=hospital.budget)
    hospital.federation.perform(task)
    assert list(rounds(hospital.model, evaluate=lambda _: result)) == []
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


def test_it_spends_nothing_and_runs_although_the_limit_is_used_up(hospital):
    hospital.train()
    ledger.set_limit(hospital.federation.scratch, 0.1, 1e-5)
    before = hospital.ledger
    evaluate(hospital, RESULT)
    assert hospital.ledger == before


def test_an_error_about_the_samples_does_not_name_their_number(hospital):
    with pytest.raises(ContractError, match=r"^samples \(a Tensor\) is not an integer$"):
        evaluate(hospital, {"samples": torch.tensor(31719.0)})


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


@pytest.mark.release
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
