"""Trainings with a head start under `fedtrain run`: with two ranks, killed, and at a site."""

import json

import numpy as np
import pytest

from benchmarks.harness.coordinator import until
from fedtrain.files.tensorfile import TensorFile
from tests.support.recipes.sft import a_model, a_tokenizer, distance
from tests.support.recipes.sites import Sites, read_logs, write_training
from tests.support.sealing_commands import ended
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

COUNTED = '''
"""Each step lasts a second, and each head start has two. One is killed after its first."""

import itertools, os, signal
from pathlib import Path

import transformers
from fedtrain.participant.task_source import TaskSource
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes import script
from fedtrain.recipes.training import time_limit

checks = itertools.count(1)


def has_news(_):
    if next(checks) == 4 and os.environ["RANK"] == "0" and not Path("killed").exists():
        Path("killed").touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return False


script.has_fast_bf16 = lambda: False
time_limit.monotonic = itertools.count().__next__
TaskSource.has_news = has_news
script.run_recipe(SFT)
'''

ENDLESS = '''
"""A head start that no clock ends, and whose steps grow a file."""

import transformers
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes import script
from fedtrain.recipes.training import ordinary

take_step = ordinary.OrdinaryLoop._take_step


def note_step(loop, batch):
    with open("steps", "a") as file:
        file.write(".")
    return take_step(loop, batch)


ordinary.HEAD_START_SHARE = 1e6
ordinary.OrdinaryLoop._take_step = note_step
script.run_recipe(SFT)
'''


@pytest.fixture
def folder(tmp_path):
    a_model().save_pretrained(tmp_path / "base")
    a_tokenizer().save_pretrained(tmp_path / "base")
    (tmp_path / "data").mkdir()
    rows = [{"prompt": f"w{5 + n} " * (1 + n % 4), "completion": f"w{20 + n}"} for n in range(9)]
    (tmp_path / "data/all.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    (tmp_path / "data/test.jsonl").write_text('{"prompt": "w30", "completion": "w22"}\n')
    return tmp_path


def read_model(out, number):
    (path,) = out.glob(f"exchange/**/global/{number}/*/model.safetensors")
    with TensorFile.open(path) as file:
        return np.concatenate([file.read(name).ravel() for name in sorted(file.tensors)])


def train_alone(folder, out, *words, ranks, fsdp=False, **spec):
    """What four rounds of a single participant have learned. With FedAvg, each global model is the
    one that it has submitted, so a head start must change nothing but the rounding."""
    (folder / "train.py").write_text(COUNTED)
    arguments = ["--files=all.jsonl", "--test-files=test.jsonl", *words]
    trainer = {"command": ["torchrun", "train.py", *arguments], "processesPerNode": ranks}
    parameters = {"seconds": 6, "rounds": 4, "batchSize": 3, "learningRate": 0.003}
    write_training(
        folder,
        rounds=4,
        trainer={"image": "none", **trainer},
        parameters=parameters | {"schedule": "Linear", "fsdp": fsdp},
        participants=[{"name": "north", "data": {"claimName": "data"}}],
        evaluation={"by": "Participants"},
        keep={"last": 5},
        **spec,
    )
    claims = ("--claim=base=base", "--claim=data=data")
    code, said = ended(folder, "run", "federation.yaml", f"--out={out}", *claims)
    assert code == 0, said + read_logs(folder / out)
    return read_model(folder / out, 4) - read_model(folder / out, 0)


@for_release
@pytest.mark.parametrize(
    "fsdp", [True, pytest.param(False, marks=for_release)], ids=["fsdp", "LoRA with DDP"]
)
def test_two_ranks_learn_what_one_does_without_it_even_if_they_are_killed(folder, fsdp):
    words, spec = ([], {}) if fsdp else (["--lora"], {"adapters": {"rank": 4}})
    plain = train_alone(folder, "plain", *words, ranks=1, **spec)
    ahead = train_alone(folder, "ahead", "--head-start", *words, ranks=2, fsdp=fsdp, **spec)
    log = read_logs(folder / "ahead")
    continued = [n for n in range(6) if f"round {n} continues its head start after step 2" in log]
    assert continued == [2, 4], log
    assert "taking a head start into round 3" in log
    assert (folder / "killed").exists()
    assert distance(ahead, plain) < 1e-3


@pytest.fixture
def sites(folder):
    made = Sites(folder)
    yield made
    made.close()


@pytest.mark.promise
@pytest.mark.linux
@pytest.mark.parametrize("end", ["withdrawal", "suspension"])
def test_a_site_stops_training_between_tasks(folder, sites, end):
    (folder / "train.py").write_text(ENDLESS)
    words = ["torchrun", "train.py", "--files=all.jsonl", "--head-start"]
    sites.start(
        ("north", "south"),
        "--resident=1h",
        rounds=2,
        trainer={"image": "none", "command": words},
        parameters={"seconds": 1, "rounds": 2},
    )
    sites.answer("--data=data", "--base=base")
    until(lambda: "taking a head start into round 2" in sites.log, 180)
    steps = (folder / "steps").stat().st_size
    until(lambda: (folder / "steps").stat().st_size > steps + 3, 60)
    assert sites.scripts
    if end == "withdrawal":
        sites.answer("--refuse")
    else:
        assert ended(folder, "suspend", "out")[0] == 0
    until(lambda: not sites.scripts, 120)
    if end == "withdrawal":  # The script may notice that its agent has hung up before the signal.
        until(lambda: "stopped by SIGTERM" in sites.log, 30)
    else:  # The agent would also end a script that trains on, but only after a minute.
        assert "the head start ended" in sites.log


@for_release
@pytest.mark.parametrize("options", [("--resident=10m",), ()], ids=["resident", "not resident"])
def test_the_recipe_takes_one_at_a_site_that_keeps_it_running(folder, sites, options):
    data = {"files": ["all.jsonl"], "testFiles": ["test.jsonl"]}
    sites.start(
        ("north",),
        *options,
        rounds=3,
        recipe={"name": "SFT", "data": data, "duration": "2s", "headStart": True},
        evaluation={"by": "Participants"},
        strategy={"name": "DiLoCo"},
        compression={"codec": "Int4", "download": "Int4"},
    )
    request = " ".join(sites.answer("--data=data", "--base=base").split())
    assert "trains between tasks" in request
    assert ("only once your agent runs with --resident" in request) != bool(options)
    assert sites.started[0].wait(300) == 0
    assert sites.log.count("continues its head start") == (2 if options else 0)
    assert ("training without a head start" in sites.log) != bool(options)
    said = (folder / "north.log").read_text()
    assert said.count("trains without a head start") == (0 if options else 1)
