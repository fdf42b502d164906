"""Trainings with a head start under `fedtrain run`: with two ranks, killed, and at a site."""

import json
import subprocess

import numpy as np
import pytest
import yaml

from benchmarks.harness.coordinator import until
from fedoperator.protocol import keys
from fedoperator.runtime import local_commands, processes
from fedtrain.files.tensorfile import TensorFile
from tests.support.recipes.sft import a_model, a_tokenizer, distance
from tests.support.sealing_commands import ABOUT, command, ended
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

COUNTED = '''
"""Each step lasts a second, and each head start has two. One is killed after its first."""

import itertools, os, signal
from pathlib import Path

import transformers
from fedtrain.participant.task_source import TaskSource
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.training import script, time_limit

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
from fedtrain.recipes.training import ordinary, script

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


def write_training(folder, *others, **spec):
    spec = {"pods": "Resident", "weight": {"by": "Tokens"}, "optimizerState": "Keep", **spec}
    spec["model"] = {"base": {"claimName": "base"}}
    training = {**ABOUT, "kind": "FederatedTraining", "metadata": {"name": "tiny"}, "spec": spec}
    (folder / "federation.yaml").write_text(yaml.safe_dump_all([training, *others]))


def read_logs(out):
    return "".join(path.read_text() for path in sorted((out / "logs").glob("*")))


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


class Sites:
    """A coordinator and the agent of north. The participants at other sites never report."""

    def __init__(self, folder):
        self.folder, self.started = folder, []

    def start(self, names, *options, **spec):
        folder, documents = self.folder, []
        for name in names:
            (folder / name).mkdir()
            (folder / name / "key").write_text(key := keys.generate_key())
            site = {"metadata": {"name": name}, "spec": {"keys": [keys.hash_key(key)]}}
            documents.append({**ABOUT, "kind": "FederatedSite", **site})
        participants = [{"name": name, "site": name} for name in names]
        quorum = {"minimum": len(names), "deadline": "1h"}
        write_training(folder, *documents, participants=participants, quorum=quorum, **spec)
        address = f"127.0.0.1:{local_commands.free_port()}"
        self._run("out", "run", "federation.yaml", f"--listen={address}")
        agent = ("site", "run", f"http://{address}", "--name=north", "--scripts=.")
        self._run("north", *agent, *options)

    def _run(self, out, *words):
        with (self.folder / f"{out}.log").open("w") as log:
            words, streams = command(*words, f"--out={out}"), {"stdout": log, "stderr": log}
            process = subprocess.Popen(words, cwd=self.folder, stdin=subprocess.DEVNULL, **streams)
        self.started.append(process)

    def answer(self, *options):
        """Answer the request as the owner, and return what it has shown."""
        until((self.folder / "north/consents/tiny.north.yaml").exists, 120)
        words = command("consent", "tiny.north", "--out=north", *options)
        return subprocess.check_output(
            words, cwd=self.folder, input="yes\n", text=True, timeout=120
        )

    @property
    def log(self):
        return read_logs(self.folder / "north")

    @property
    def scripts(self):
        return processes.find_marked(str(self.folder / "north/children"))

    def close(self):
        for process in self.started:
            process.kill()
            process.wait(30)
        for out in ("out", "north"):
            processes.kill(str(self.folder / out / "children"))
            print((self.folder / f"{out}.log").read_text())
        print(self.log)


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
    # The agent would also end a script that trains on, but only after a minute.
    assert ("the head start ended" in sites.log) == (end == "suspension")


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
