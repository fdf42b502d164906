"""`fedtrain site check` with a recipe, a privacy budget and sealed updates."""

import json
import subprocess
import sys

import pytest

from fedoperator.api import recipe
from fedtrain.contract import ModelRef, Role
from fedtrain.privacy import ledger
from tests.support.sites.agent import agent, over
from tests.support.sites.checks import (
    NAME,
    amend,
    list_leftovers,
    make_identity,
    read_consent,
    run_check,
)

__all__ = ["agent"]  # fixtures

pytestmark = pytest.mark.processes

ARGS = ["--lora", "--files=train.csv", "--one-record-per-patient"]
ARGS += ["--column=prompt=diagnosis", "--column=completion=specialty"]
TASK = {
    "parameters": {"rounds": 2, "steps": 3, "batchSize": 8, "maxLength": 12, "learningRate": 0.01},
    "adapters": {"aggregation": "FrozenA", "rank": 8},
    "budget": {"epsilon": 8, "delta": 1e-5, "rounds": 2},
    "unit": "Uniform",
}
PARTIES = ("north", "south", "west")


def fedtrain(*words, cwd) -> str:
    command = [sys.executable, "-m", "fedoperator.cli", *map(str, words)]
    ran = subprocess.run(command, cwd=cwd, input="y\n", text=True, capture_output=True, timeout=60)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def write_data(folder, header: str) -> str:
    rows = ["w17 w18,w19"] * 300 + ["w9," + "w11 " * 20, "w9,"]
    folder.mkdir()
    (folder / "train.csv").write_text("\n".join([header, *rows, ""]))
    return f"--data={folder}"


def offer_recipe(agent, model, **task):
    from tests.support.recipes.sft import a_model, a_tokenizer

    coordinator, source = agent.coordinator, agent.home / "source"
    a_model().save_pretrained(source)
    a_tokenizer().save_pretrained(source)
    base = coordinator.base({path.name: path.read_bytes() for path in source.iterdir()})
    role, number = (Role.INIT, 0) if model is None else (Role.TRAIN, 1)
    trainer = {"command": recipe.build_command("SFT"), "args": ARGS}
    offer = coordinator.offer("north", model, role=role, number=number, base=base, **trainer)
    return amend(coordinator, offer, **TASK, **task)


@pytest.mark.release
def test_it_lists_unknown_labels_and_the_owner_maps_them(agent, tmp_path):
    from tests.support.recipes.classifier import save_base

    save_base(source := agent.home / "source")
    base = agent.coordinator.base({path.name: path.read_bytes() for path in source.iterdir()})
    spec = recipe.Recipe(name="TextClassification", labels=["$(A)", "b=c"], data={"files": ["*"]})
    trainer = {"command": recipe.build_command(spec.name)}
    trainer["args"] = spec.build_arguments(None, lora=False)
    offer = agent.coordinator.offer("north", None, role=Role.INIT, number=0, base=base, **trainer)
    amend(agent.coordinator, offer, parameters=spec.build_parameters(2, lora=False))
    agent.start()
    (data := tmp_path / "data").mkdir()
    rows = ["Befund,Fach", *["w17 w18,$(a)"] * 30, "w19,Kardio", ""]
    (data / "train.csv").write_text("\n".join(rows))
    flags = [f"--data={data}", "--column=text=Befund", "--column=label=Fach"]

    _, said = run_check(agent, *flags)
    assert "'Kardio' (1)" in said
    assert "To do If an unknown label is your word" in said
    assert "Kardio" not in json.dumps(read_consent(agent).to_object())

    code, said = run_check(agent, *flags, "--map-label=Kardio=b=c")
    assert code == 0
    assert "read 31 records" in said
    assert "Skipped" not in said
    assert said.endswith("--column=text=Befund --column=label=Fach --map-label=Kardio=b=c")


@pytest.mark.release  # tests/shared_noise/test_site_check.py shows that a check spends nothing
def test_it_shows_the_records_and_a_missing_column_and_spends_no_budget(agent, tmp_path):
    roster = make_identity(tmp_path / "identity", PARTIES, holders=PARTIES[:2])
    init = offer_recipe(agent, None, roster=roster)
    agent.start(f"--identity={tmp_path / 'identity'}")
    code, said = run_check(agent, write_data(tmp_path / "wrong", "diagnosis,ward"))
    assert code == 1
    assert "has failed: ColumnMissing" in said
    assert "expected columns named diagnosis and specialty" in said
    assert "Name your columns with --column ROLE=NAME" in said
    assert "Not tried signing and masking" in said
    assert list_leftovers(agent) == []

    # The real initial model, as it would be after a round in which this site took part.
    fedtrain("consent", NAME, f"--out={agent.out}", cwd=tmp_path)
    assert over(agent, init).state == "Succeeded"
    path = agent.coordinator.root / init.task.output / "manifest.json"
    manifest = json.loads(path.read_text())
    path.write_text(json.dumps(manifest | {"last_accepted": {"north": [1, 1]}}))
    agent.stop()
    agent.coordinator.withdraw(init)
    (agent.out / "consents" / f"{NAME}.yaml").unlink()
    sealing = {"bound": 10.0, "parties": 3, "holders": list(PARTIES[:2]), "minimum": 3}
    model = ModelRef(path=init.task.output, digest=manifest["digest"])
    offer_recipe(agent, model, roster=roster, sealing=sealing)
    agent.start(f"--identity={tmp_path / 'identity'}")

    own = "--column=completion=Fach gebiet"
    code, said = run_check(agent, write_data(tmp_path / "right", "diagnosis,Fach gebiet"), own)
    assert code == 0
    assert said.endswith("--column='completion=Fach gebiet'")
    assert "read 302 records from 1 file, skipped 1, cut 1" in said
    assert "People 301 records of 301 people Warning Every record counts as a different" in said
    assert "Skipped 1 record that" in said
    assert "w3 w17 w18 w2 w4[[w19 w2]]" in said
    assert "the same as in the global model" in said
    assert "3 steps" in said
    assert "Not tried" not in said
    assert "w17" not in json.dumps(read_consent(agent).to_object())
    assert ledger.read(agent.out / "scratch").is_new
    assert not list(agent.out.rglob(ledger.LEDGER_FILE))
