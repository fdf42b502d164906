"""With a privacy budget, nothing of the baseline Alone or a fine-tuning leaves the participant."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from fedtrain import rounds
from fedtrain.contract import (
    HUB_ENV,
    LEDGER_ENV,
    LOCAL_ONLY_ENV,
    SCRATCH_ENV,
    Exit,
    ParticipantTask,
    Role,
    build_acknowledgement,
    output_folder,
)
from fedtrain.errors import ContractError
from fedtrain.privacy import ledger
from tests.support.participant.exchange import Ended, Exchange, Federation

pytestmark = [pytest.mark.processes, pytest.mark.promise]

BUDGET = {"epsilon": 3.0, "delta": 1e-5, "rounds": 60}
ROLES = (Role.ALONE, Role.PERSONALIZE)
SCRIPT = """
import os, signal, sys, time
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(4, np.float32)}
how = os.environ.get("HOW")
assert "FEDTRAIN_HUB" not in os.environ
for rnd in rounds(model, evaluate=lambda m: {"sum": float(m["w"].sum()), "samples": 31719}):
    print("Erika Example", flush=True)
    print("Erika Example", file=sys.stderr)
    (rnd.scratch / "best").write_text("Erika Example")
    rnd.state["name"] = "Erika Example"
    if how == "raise":
        raise ValueError("Erika Example")
    if how == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    if how == "break":
        break
    if how == "wait" and rnd.number == 2:
        print("waiting", flush=True)
        os.kill(os.getppid(), signal.SIGTERM)
        time.sleep(600)
    model["w"] += 1
    rnd.submit(samples=31719)
"""


@pytest.fixture
def site(tmp_path, monkeypatch):
    federation = Federation(Exchange(tmp_path), tmp_path, monkeypatch)
    federation.begin()
    yield federation
    federation.exchange.stop()


def a_task(site: Federation, role: Role, number: int = 3, attempt: int = 1, **changes):
    task = site.exchange.train(round=number, attempt=attempt, **{"budget": BUDGET} | changes)
    return replace(task, role=role, output=output_folder(role, "north", number, attempt))


def launch(site: Federation, task: ParticipantTask, **env: str) -> Ended:
    return site.exchange.run(SCRIPT, task, env={SCRATCH_ENV: str(site.scratch)} | env)


def read_line(site: Federation, role: Role) -> dict:
    (file,) = site.scratch.rglob(f"{role}.jsonl")
    return json.loads(file.read_text().splitlines()[-1])


def list_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("role", ROLES)
def test_the_coordinator_sees_the_same_however_it_ends(site, role):
    task, seen, errors = a_task(site, role), [], []
    for how in ("well", "raise", "kill", "break"):
        ended = launch(site, task, HOW=how)
        seen.append((ended, list_files(site.exchange.root / "updates")))
        errors.append(read_line(site, role).get("error", "").partition(":")[0])
        shutil.rmtree(site.exchange.root / "updates")
    assert all(one == seen[0] for one in seen)
    assert errors == ["", "ScriptFailed", "ScriptKilled", "NoSubmit"]
    ended, files = seen[0]
    assert ended.code == 0
    assert "Erika" not in ended.log
    receipt = site.exchange.root / task.output / "receipt.json"
    assert files == {receipt: build_acknowledgement(task).to_json().encode()}
    (log,) = site.scratch.rglob(f"{role}.log")
    assert "ValueError: Erika Example" in log.read_text()


@pytest.mark.parametrize("role", ROLES)
def test_it_passes_a_limit_and_leaves_the_ledger_as_it_was(site, role):
    ledger.set_limit(site.scratch, 0.1, 1e-5)
    before = list_files(site.scratch / ledger.FOLDER)
    launch(site, a_task(site, role))
    assert read_line(site, role)["metrics"] == {"sum": 12 if role is Role.ALONE else 4}
    assert list_files(site.scratch / ledger.FOLDER) == before


def test_the_launchers_variable_does_not_get_another_task_past_a_limit(site):
    ledger.set_limit(site.scratch, 0.1, 1e-5)
    ended = launch(site, site.exchange.train(), **{LOCAL_ONLY_ENV: "1"})
    assert ended.message.reason == "BudgetRequired"


@pytest.mark.parametrize(("shared", "trained"), [(None, 12), ({"rate": 0.25}, 10)])
def test_alone_trains_ten_ordinary_rounds_if_the_federations_are_single_steps(
    site, shared, trained
):
    task = a_task(site, Role.ALONE, 12, shared_noise=shared)
    launch(site, task)
    line = {"round": 12, "attempt": 1, "samples": 31719, "metrics": {"sum": 4 * trained}}
    assert read_line(site, Role.ALONE) == line
    assert site.exchange.receipt(task).round == 12


def test_a_fine_tuning_keeps_its_model_and_both_measurements(site):
    launch(site, a_task(site, Role.PERSONALIZE))
    line = read_line(site, Role.PERSONALIZE)
    assert (line["before"], line["metrics"]) == ({"sum": 0}, {"sum": 4})
    assert list(site.scratch.glob("*/north/personal/3-1/model.safetensors"))


@pytest.mark.parametrize("role", ROLES)
def test_a_resident_pod_gives_it_no_hub_and_a_resident_script_refuses_it(site, role):
    task = a_task(site, role)
    assert launch(site, task, **{HUB_ENV: "not an address"}).code == 0
    assert "error" not in read_line(site, role)

    site.perform(a_task(site, role, attempt=2))
    with pytest.raises(ContractError) as raised:
        list(rounds({"w": np.zeros(4, np.float32)}, evaluate=lambda _: {}))
    assert "fedtrain.launch" in str(raised.value)


@pytest.mark.real_python
def test_after_a_signal_only_its_own_next_attempt_finds_what_it_left(site):
    stopped = launch(site, a_task(site, Role.ALONE), HOW="wait")
    assert (stopped.code, stopped.message.reason) == (Exit.TRY_AGAIN, "Terminated")
    assert not (site.exchange.root / "updates").exists()
    left = list(site.scratch.rglob("best"))
    assert left

    # A coordinator may give a training task the output folder of any role.
    for role in (Role.TRAIN, *ROLES):
        output = output_folder(role, "north", 3, 7)
        site.perform(replace(site.exchange.train(round=3), output=output))
        for rnd in rounds({"w": np.zeros(4, np.float32)}):
            assert (list(rnd.scratch.iterdir()), dict(rnd.state)) == ([], {})
            rnd.submit(samples=1)

    launch(site, a_task(site, Role.ALONE, attempt=2))
    assert read_line(site, Role.ALONE)["metrics"] == {"sum": 12}
    (log,) = site.scratch.rglob("alone.log")
    assert log.read_text().count("round 1 of 3") == 1
    assert not any(path.exists() for path in left)


def test_another_node_ends_alike_and_leaves_the_receipt_to_node_zero(site):
    ended = launch(site, a_task(site, Role.ALONE), HOW="raise", PET_NODE_RANK="1")
    assert (ended.code, ended.message.message) == (0, "node 1 is done")
    assert "Erika" not in ended.log
    assert not (site.exchange.root / "updates").exists()


def test_at_a_site_the_agent_gets_the_error(site, tmp_path):
    launch(site, a_task(site, Role.ALONE), HOW="raise", **{LEDGER_ENV: str(tmp_path / "copy")})
    assert "Erika Example" in (tmp_path / "copy" / "error.txt").read_text()


def test_without_a_scratch_volume_the_script_does_not_start(site):
    ended = site.exchange.run(SCRIPT, a_task(site, Role.PERSONALIZE))
    assert (ended.code, ended.message.reason) == (Exit.CONTRACT, "NoScratch")
    assert "Erika" not in ended.log
