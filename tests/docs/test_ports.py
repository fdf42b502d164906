"""Runs the guide's ports of DDP, Accelerate and Lightning as they are printed."""

import runpy
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
import yaml
from safetensors.torch import load_file

from benchmarks import ports
from fedtrain.contract import DATA_ENV, MODEL_FILE
from tests.support import docs
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

SHORT = {"rounds": 3, "participants": [{"name": "north", "data": {"claimName": "north"}}]}
FABRIC = """
from pathlib import Path
import pytest
from lightning import Fabric
from tests.support.models.fabric import check_round_trip
check_round_trip(Fabric(accelerator="cpu").setup, Path("fabric").absolute(), pytest.MonkeyPatch())
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    """The guide's files, and noisy copies of one embedding for each label."""
    folder = tmp_path_factory.mktemp("ports")
    ports.write_guide(folder)
    generator = torch.Generator().manual_seed(0)
    centers = torch.randn(77, 384, generator=generator)
    for part, count in (("train", 2000), ("test", 400)):
        y = torch.arange(count) % 77
        x = centers[y] + 2 * torch.randn(count, 384, generator=generator)
        ports.deal_records(folder, part, torch.nn.functional.normalize(x), y)
    return folder


@pytest.fixture(scope="module")
def lightning(folder) -> None:
    ports.install_lightning(folder)


def check_logs(out: Path) -> None:
    log = "".join(file.read_text() for file in out.rglob("*.log"))
    assert "=== train, round 3" in log
    assert "fedtrain: warning" not in log
    assert "was skipped" not in log


def train(out: Path, port: str, ranks: int, **changes) -> Path:
    """Check that three rounds learn without a warning, and return the final model's file."""
    status = ports.train(out, port, ranks, **SHORT, **changes)
    assert status["metrics"]["accuracy"] > 0.9
    check_logs(out)
    (file,) = out.rglob(f"global/3/*/{MODEL_FILE}")
    return file


@for_release
def test_the_first_script_trains_and_is_exported_without_a_warning(tmp_path):
    page = docs.DOCS / "how-to/script.md"
    docs.write_files(page, tmp_path)
    for command in docs.commands(page):
        assert "SameUpdates" not in docs.run(command, tmp_path)
    check_logs(tmp_path / "out")
    assert load_file(tmp_path / "model" / MODEL_FILE).keys() == {"weight", "bias"}


def test_the_schedule_continues_over_all_rounds(folder, monkeypatch):
    monkeypatch.setenv(DATA_ENV, str(folder / "north"))
    monkeypatch.setenv("LOCAL_RANK", "0")
    task = SimpleNamespace(**runpy.run_path(str(folder / "task.py")))
    rounds = yaml.safe_load((folder / "federation.yaml").read_text())["spec"]["rounds"]
    rates = []
    for number in range(1, rounds + 1):
        optimizer = torch.optim.SGD(task.build_model().parameters(), lr=1)
        scheduler = task.build_scheduler(optimizer, SimpleNamespace(number=number))
        for _ in range(task.STEPS):
            rates += scheduler.get_last_lr()
            optimizer.step()
            scheduler.step()
    peak = rates.index(max(rates))
    assert peak > task.STEPS
    assert rates == sorted(rates[:peak]) + sorted(rates[peak:], reverse=True)
    assert rates[-1] == 0.1


@for_release
def test_the_ddp_port_learns_on_two_ranks_without_a_warning(folder):
    train(folder / "ddp", "ddp", 2)


@for_release
@pytest.mark.parametrize("port", ports.PORTS)
def test_neither_ranks_nor_pods_change_the_model(folder, port, request):
    if port == "lightning":
        request.getfixturevalue("lightning")
    resident = train(folder / f"{port}-resident", port, 2, pods="Resident")
    restarted = train(folder / f"{port}-restarted", port, 2, pods="PerRound")
    assert resident.read_bytes() == restarted.read_bytes()
    single = train(folder / f"{port}-single", port, 1)
    torch.testing.assert_close(load_file(single), load_file(resident), rtol=0, atol=0.01)


@for_release
def test_the_export_of_a_real_fabric_model_has_plain_names(folder, lightning):
    subprocess.run([sys.executable, "-c", FABRIC], cwd=folder, check=True, timeout=300)
