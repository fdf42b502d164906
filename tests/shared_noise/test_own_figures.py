"""`fedtrain run` ends a private training with each participant's alone, together and adapted."""

import pytest

from fedoperator.cli import main
from fedoperator.notebook.local import LocalRun
from fedoperator.runtime.local_figures import read_figures
from tests.support.local.federation import Federation

pytestmark = pytest.mark.processes

SCRIPT = """
import sys
import torch
from fedtrain import rounds

part = int(sys.argv[1])
torch.manual_seed(part)
x = torch.randn(400, 3)
y = x @ torch.tensor([[1.0], [-2.0], [3.0 * part]])
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
data = torch.utils.data.TensorDataset(x, y)
loss = lambda model, record: (model(record[0]) - record[1]).square().mean()
evaluate = lambda model: {"loss": loss(model, (x, y)).item(), "samples": 400}
for rnd in rounds(model, optimizer=optimizer, evaluate=evaluate):
    if rnd.final and part:
        raise ValueError("Erika Example")
    rnd.train_privately(model, optimizer, data, loss=loss, patients=None, batch=40)
    rnd.submit(samples=400)
"""


@pytest.mark.release
def test_the_run_reads_what_the_coordinator_never_got(tmp_path, capsys):
    federation = Federation(tmp_path)
    (tmp_path / "train.py").write_text(SCRIPT)
    federation.of({}, rounds=2, pods="Resident").change(
        participants=[
            {"name": name, "trainer": {"args": [part]}, "scratch": {"claimName": name}}
            for name, part in (("north", "0"), ("south", "1"))
        ],
        privacy={"budget": {"epsilon": 8, "delta": 1e-5}},
        evaluation={"baselines": ["Initial", "Alone"]},
        personalization={"fineTune": {}},
    )
    try:
        result = federation.run()
    finally:
        federation.close()
    assert result.returncode == 0, result.stderr

    north, south = read_figures(federation.out).values()
    assert north.alone["loss"] < north.adapted["loss"] < north.together["loss"]
    assert (north.model / "model.safetensors").exists()
    assert 0 < north.epsilon <= 8
    assert (south.adapted, south.model, list(south.errors)) == ({}, None, ["adapted"])
    assert main.main(["describe", str(federation.out), "--all"]) == 0
    described = capsys.readouterr().out
    rows = [line.split() for line in described.splitlines()]
    assert ["METRIC", "PARTICIPANT", "INITIAL", "ALONE", "SHARED", "FINE-TUNED", "EPSILON"] in rows
    assert "north  better alone (significance not tested): loss" in described
    assert "better alone (significance not tested): loss" in LocalRun(federation.out)._repr_html_()
    assert "nothing to compare" not in described
    shown = [
        f"{own['loss']:.4g}" for own in (north.initial, north.alone, north.together, north.adapted)
    ]
    assert ["loss", "north", *shown] in [row[:-1] for row in rows]
    assert " ".join(["north 400", *shown, "better alone"]) in " ".join(result.stdout.split())
    assert "applies only to the shared model" in result.stdout
    assert "south has no result for fine-tuned: ScriptFailed: ValueError: Erika" in result.stdout

    secrets = ["Erika", *(str(own["loss"])[:7] for own in (north.alone, north.adapted))]
    for path in federation.out.rglob("*"):
        if path.is_file() and not path.is_relative_to(federation.out / "scratch"):
            text = path.read_text(errors="replace")
            assert not [secret for secret in secrets if secret in text], path
    assert "unbounded" not in "".join(
        path.read_text() for path in federation.out.glob("scratch/*/privacy/*.json")
    )
