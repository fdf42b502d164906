"""A consortium takes a language model through the guides, with the commands as they are typed.

Only the weights are made up: the default model's name leads to two random layers with its real
tokenizer and chat template. Exit codes don't show that the steps fit together, so the loss that one
step reports must come back in the next.
"""

import contextlib
import csv
import json
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml
lazy import torch
lazy import transformers

from devcluster import ports
from tests.support.hf_mirror import Mirror

pytestmark = [pytest.mark.processes, pytest.mark.smoke]

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
COMMAND = [sys.executable, "-m", "fedoperator.cli"]
SECONDS = 600
SITES = ("north", "east", "west")
SHORT = "It needs some rest."
LONG = json.dumps({"date": "2026-06-19", "systolic": 127, "diastolic": 92, "pulse": 67})
"""Each digit is a token, so its bytes say little about its length."""


@pytest.fixture
def tokenizer(tmp_path, monkeypatch):
    """Serves the tiny model under the default model's name, and returns its tokenizer."""
    torch.manual_seed(0)
    sizes = {"hidden_size": 32, "intermediate_size": 32, "head_dim": 16, "num_attention_heads": 2}
    sizes |= {"num_key_value_heads": 1, "num_hidden_layers": 2, "initializer_range": 0.2}
    config = transformers.AutoConfig.from_pretrained(MODEL, **sizes)
    model = transformers.AutoModelForCausalLM.from_config(config)
    # The end token is also the padding, whose embedding would start at zero like an untrained one.
    model.get_input_embeddings().weight.data[config.eos_token_id].normal_(0, 0.2)
    real = transformers.AutoTokenizer.from_pretrained(MODEL)
    for part in (model, real):
        part.save_pretrained(tmp_path / "hub" / MODEL)
    mirror = Mirror()
    mirror.folder = tmp_path / "hub"
    monkeypatch.setenv("HF_ENDPOINT", mirror.url)
    monkeypatch.setenv("HF_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    yield real
    mirror.stop()


def fedtrain(line, *, code=0, typed=""):
    ended = subprocess.run(
        [*COMMAND, *line.split()], input=typed, capture_output=True, text=True, timeout=SECONDS
    )
    assert ended.returncode == code, f"fedtrain {line}\n{ended.stdout}{ended.stderr}"
    return ended.stdout + ended.stderr


@contextlib.contextmanager
def in_background(line, log):
    with open(log, "w") as file:
        process = subprocess.Popen(
            [*COMMAND, *line.split()], stdin=subprocess.DEVNULL, stdout=file, stderr=file
        )
    try:
        yield process
    finally:
        process.terminate()
        process.wait(SECONDS)


def wait_for(find, process, log):
    """What `find` returns, as soon as that is something. `process` must not end before."""
    deadline = time.monotonic() + SECONDS
    while not (found := find()):
        assert process.poll() is None, Path(log).read_text()
        assert time.monotonic() < deadline, Path(log).read_text()
        time.sleep(0.1)
    return found


def write_exports(folder, members, answers):
    """A file for each member, in which each patient has asked twice."""
    Path(folder).mkdir()
    for name in members:
        with open(f"{folder}/{name}.csv", "w", newline="") as file:
            table = csv.writer(file)
            table.writerow(["patient_id", "question", "answer"])
            for n, answer in enumerate(answers):
                table.writerow([f"{name}{n // 2}", f"What does case {n} at {name} need?", answer])


def read_spec(file):
    return next(yaml.safe_load_all(Path(file).read_text()))["spec"]


def read_loss(out, model):
    """On north's test records."""
    members = yaml.safe_load(Path(out, "status.yaml").read_text())["baselines"]["participants"]
    return next(one[model]["loss"] for one in members if one["name"] == "north")


def train_first():
    write_exports("q1", ["north", "south"], [SHORT] * 24)
    command = "init q1 --prompt question --completion answer --rounds 2 --steps 2 --out first"
    assert "--person patient_id" in fedtrain(command, code=1)
    fedtrain(f"{command} --person patient_id")
    fedtrain("validate first/federation.yaml")
    fedtrain("plan first/federation.yaml")
    fedtrain("run first/federation.yaml --out first/out --set recipe.maxTestRecords=1")


def train_again(tokenizer):
    """A rollback, with new members, one that has left, and longer answers."""
    write_exports("q2", SITES, [SHORT] * 24 + [LONG] * 10)
    fedtrain("init q2 --from first --round 1 --rounds 1 --out second")
    limit = read_spec("second/federation.yaml")["recipe"]["maxNewTokens"]
    assert limit > len(tokenizer.encode(LONG))
    more = '--set personalization={"fineTune":{}} --set evaluation.memorization={}'
    fedtrain(f"run second/federation.yaml --out second/out {more}")
    for command in ("describe", "report", "models verify", "site passages --out"):
        fedtrain(f"{command} second/out")
    assert Path("second/out/q1-2.html").is_file()


def use_exports(loss):
    tests = "second/data/north/test.jsonl"
    fedtrain("export second/out own --adapted north")
    fedtrain("export second/out adapter")
    fedtrain("export second/out merged --merge")
    for model, out in (("adapter", "answers.xlsx"), ("merged", "answers.jsonl")):
        printed = fedtrain(f"predict {model} {tests} --out {out} --max-new-tokens 2")
        assert float(re.search(r"loss (\d+\.\d+)", printed)[1]) == pytest.approx(loss, abs=0.01)
    assert "south" in Path("merged/README.md").read_text()


def invite(name, port, flags):
    """The command that coordinates a third training, and each site's invitation."""
    file = shutil.copy("second/federation.yaml", f"second/{name}.yaml")
    words = f"{' '.join(SITES)} --to {file} --url https://localhost:{port} --from second/out"
    invitations = re.findall(r"--join (\S+)", fedtrain(f"site invite {words} {flags}"))
    command = f"run {file} --listen 127.0.0.1:{port} --out {name}"
    return command, dict(zip(SITES, invitations, strict=True))


def start_with_shared_noise(port):
    """So few people could not train, but the coordinator must take what `invite` has written."""
    command, _ = invite("noise", port, "--epsilon 3")
    with in_background(command, "noise.log") as coordinator:
        wait_for(lambda: "waiting for" in Path("noise.log").read_text(), coordinator, "noise.log")


def train_with_secure_aggregation(port):
    command, invitations = invite("sealed", port, "--holders east,west --norm-bound 2")
    with contextlib.ExitStack() as stack:
        coordinator = stack.enter_context(in_background(command, "sealed.log"))
        for name, invitation in invitations.items():
            line = f"site run --join {invitation} --out {name} --resident 10m --exit-when-done"
            stack.enter_context(in_background(line, f"{name}.log"))
        for name in SITES:
            consents = Path(name, "consents")
            asked = wait_for(lambda at=consents: list(at.glob("*.yaml")), coordinator, "sealed.log")
            request = f"{asked[0].stem} --out {name}"
            fedtrain(f"consent {request} --data second/data/{name}", typed="y\n")
            fingerprint = re.search(
                r"[0-9a-f]{4}( [0-9a-f]{4}){7}", fedtrain(f"site roster {request}")
            )
            fedtrain(f"site roster {request} --fingerprint {fingerprint[0]}")
        assert coordinator.wait(SECONDS) == 0, Path("sealed.log").read_text()


def test_a_language_model_goes_from_exports_through_three_trainings(tokenizer):
    train_first()
    train_again(tokenizer)
    loss = read_loss("second/out", "together")
    assert loss < read_loss("second/out", "initial") - 0.1, "or any model would pass below"
    use_exports(loss)
    (port,) = ports.free_ports(1)
    start_with_shared_noise(port)
    train_with_secure_aggregation(port)
    assert read_loss("sealed", "initial") == pytest.approx(loss, abs=0.002)
    (result,) = Path("north/results").iterdir()
    fedtrain(f"predict {result} -", typed="What does case 99 need?")
