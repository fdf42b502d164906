"""Runs a recipe that asks for no GPU with `fedtrain run`, on healthy and unusable cards."""

import contextlib
import re

import pytest

from devcluster import simulated_gpu
from fedoperator.runtime import gpu_discovery, local_commands
from fedtrain.common.limits import count_usable_cpus
from tests.support.local.federation import PATHS, Federation
from tests.support.recipes.sft import Site

pytestmark = pytest.mark.gpu


@pytest.fixture
def train(tmp_path, monkeypatch):
    """Trains on a card, and returns the terminal's text and the log of each recipe's process."""
    site = Site(tmp_path, monkeypatch)
    site.exchange.stop()
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.delenv("OMP_NUM_THREADS")
    data = {"files": ["train.jsonl"], "testFiles": ["test.jsonl"]}

    def train(names, card, **spec):
        with contextlib.closing(Federation(tmp_path)) as federation:
            federation.of().change(
                pods="Resident",
                model={"base": {"claimName": "base"}},
                recipe={"name": "SFT", "data": data, "steps": 1, "maxLength": 16},
                adapters={},
                trainer={},
                parameters={},
                participants=[{"name": name, "data": {"claimName": "data"}} for name in names],
                **spec,
            )
            claims = f"--claim=base={site.base}", f"--claim=data={site.data}"
            variables = simulated_gpu.build_environment(**card) | {"PYTHONPATH": PATHS}
            run = federation.start(*claims, "--give-up-after=1s", **variables)
            printed = "".join(run.communicate(timeout=900))
        assert run.returncode == 0, printed
        print(printed)
        logs = {file.name: file.read_text() for file in federation.out.glob("logs/*")}
        return printed, {name: log for name, log in logs.items() if "computing in" in log}

    return train


def test_torch_describes_a_healthy_card():
    path = local_commands.inherited_env()["PATH"]
    environment = simulated_gpu.build_environment(count=2) | {"PYTHONPATH": PATHS, "PATH": path}
    (card,) = gpu_discovery.inspect_cards(["1"], environment, pytest.fail)
    assert (card.name, card.problem, card.is_shareable) == ("1", "", True)
    assert card.memory == card.free == 24000 * 2**20


@pytest.mark.release
def test_three_residents_start_once_and_share_one_card(train):
    printed, logs = train("abc", {}, evaluation={"by": "Participants", "baselines": ["Alone"]})
    assert "% of GPU 0" in printed
    residents = "".join(log for name, log in logs.items() if not re.search("init|alone", name))
    shares = re.findall(r"Simulated GPU .*, with ([\d.]+)% of its memory", residents)
    assert len(shares) == residents.count("computing in") == 3
    assert 80 < sum(map(float, shares)) < 100
    assert all("% of its memory" in log for log in logs.values())


@pytest.mark.release
@pytest.mark.parametrize(
    ("card", "why"),
    [
        ({"driver": 12080}, "driver is too old"),
        ({"capability": 61}, "compute capability 6.1"),
        ({"mib": 1}, "too small"),
    ],
)
def test_it_trains_on_all_cores_and_says_why(train, card, why):
    printed, logs = train("a", card)
    assert re.search(f"the CPU, because .*{why}", printed)
    assert len(logs) == 2
    for log in logs.values():
        assert re.search(f"on the CPU .*, with {count_usable_cpus()} thread", log)
