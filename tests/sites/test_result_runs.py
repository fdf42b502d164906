"""A real coordinator and a real agent train to the end, and the site opens its model."""

import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file

from benchmarks.harness.coordinator import PATHS, until
from fedoperator.protocol import keys
from fedoperator.runtime import local_commands, processes
from fedoperator.sites.records.results import final_models, lines
from tests.support.docs import DOCS, blocks
from tests.support.hf_mirror import OLD, Mirror
from tests.support.sites.agent import SCRIPT
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

FEDTRAIN = (sys.executable, "-m", "fedoperator.cli")
OFFLINE = {"PYTHONPATH": PATHS, "HF_HUB_OFFLINE": "1"}

LORA_SCRIPT = """
import json
import fedtrain, peft, transformers

base = transformers.AutoModelForCausalLM.from_pretrained(fedtrain.base_model())
config = peft.LoraConfig(r=2, target_modules=["q_proj"], task_type="CAUSAL_LM")
model = peft.get_peft_model(base, config)
files = {"adapter_config.json": json.dumps(config.to_dict(), default=list)}
for rnd in fedtrain.rounds(model, files=files):
    for name, tensor in model.named_parameters():
        if "lora_B" in name:
            tensor.data += 0.5
    rnd.submit(samples=10)
"""

APPTAINER = """
import argparse, os
from fedoperator.cli import main
from fedoperator.sites.agent.results import ending

parser = argparse.ArgumentParser()
parser.add_argument("--containall", action="store_true")
for flag in ("--workdir", "--bind", "--env"):
    parser.add_argument(flag, action="append", default=[])
parser.add_argument("action", choices=["exec"])
parser.add_argument("image")
parser.add_argument("program", choices=["fedtrain"])
parser.add_argument("words", nargs=argparse.REMAINDER)
options = parser.parse_args()
os.environ.update(one.split("=", 1) for one in options.env)
ending.PATIENCE = float(os.environ["PATIENCE"])
raise SystemExit(main.main([*options.words, *os.environ["MEMBERSHIP"].split()]))
"""
"""Stands in for Apptainer, whose image is too large for a test. It runs the command on the host,
and adds the options that take the place of joining and consenting."""


class Hospital:
    """The site north, which allows everything and has no access to the Hub."""

    def __init__(self, home: Path) -> None:
        self.home, self.out = home, home / "site"
        self.port, self.key = local_commands.free_port(), keys.generate_key()
        self.out.mkdir()
        (self.out / "key").write_text(self.key)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        options = ["--name=north", f"--scripts={self.home}", f"--out={self.out}", "--yes"]
        with (self.home / "said").open("a") as output:
            process = subprocess.Popen(
                [
                    *FEDTRAIN,
                    "site",
                    "run",
                    f"http://127.0.0.1:{self.port}",
                    *options,
                    "--resident=1m",
                ],
                env={**os.environ, **OFFLINE, "HF_HOME": str(self.home / "empty")},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        try:
            yield
        finally:
            process.kill()
            process.wait()
            processes.kill(str(self.out / "children"))
            print(self.said)

    @contextlib.contextmanager
    def running_slurm_job(self, patience: float) -> Iterator[subprocess.Popen[bytes]]:
        """Run the manual's batch script with the variable that Slurm would set."""
        ((_, script),) = blocks(DOCS / "how-to" / "site-container.md", "sh")
        program = self.home / "apptainer"
        program.write_text(f'#!/bin/sh\nexec "{sys.executable}" "$0.py" "$@"\n')
        program.with_suffix(".py").write_text(APPTAINER)
        program.chmod(0o755)
        site = f"--name=north --scripts={self.home} --out={self.out} --yes"
        environment = {
            "PATH": f"{self.home}:{os.environ['PATH']}",
            "SLURM_CPUS_PER_TASK": "".join(re.findall(r"--cpus-per-task=(\d+)", script)),
            "MEMBERSHIP": f"http://127.0.0.1:{self.port} {site}",
            "PATIENCE": str(patience),
        }
        with (self.home / "said").open("w") as output:
            process = subprocess.Popen(
                ["sh", "-c", script],
                env={**os.environ, **OFFLINE, **environment},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        try:
            yield process
        finally:
            process.kill()
            process.wait()
            processes.kill(str(self.out / "children"))
            print(self.said)

    @property
    def said(self) -> str:
        return (self.home / "said").read_text()

    def train(self, script: str, spec: dict[str, Any], **environment: str) -> int:
        """Run the coordinator to its end, and return its exit code."""
        (self.home / "train.py").write_text(script)
        spec = {
            "participants": [{"name": "north", "site": "north"}],
            "trainer": {"command": ["python", "train.py"]},
            "quorum": {"deadline": "1h"},
            "pods": "Resident",
            **spec,
        }
        objects = [
            ("FederatedTraining", "digits", spec),
            ("FederatedSite", "north", {"keys": [keys.hash_key(self.key)]}),
        ]
        file, about = self.home / "training.yaml", {"apiVersion": "fedtrain.dev/v1alpha1"}
        documents = [about | {"kind": k, "metadata": {"name": n}, "spec": s} for k, n, s in objects]
        file.write_text(yaml.safe_dump_all(documents))
        options = [f"--out={self.home / 'run'}", f"--listen=127.0.0.1:{self.port}"]
        environment = {**os.environ, "PYTHONPATH": PATHS, **environment}
        command = [*FEDTRAIN, "run", str(file), *options]
        return subprocess.run(command, env=environment, timeout=280).returncode


@pytest.fixture
def hospital(tmp_path: Path) -> Iterator[Hospital]:
    made = Hospital(tmp_path)
    with made.running():
        yield made


@for_release
def test_the_manuals_slurm_job_ends_with_the_training(tmp_path: Path, capfd) -> None:
    hospital = Hospital(tmp_path)
    script = SCRIPT.replace("+= 1", '+= int(os.environ["OMP_NUM_THREADS"])')
    with hospital.running_slurm_job(patience=600) as job:
        assert hospital.train(script, {"rounds": 1}) == 0
        assert job.wait(30) == 0
    coordinator = "".join(capfd.readouterr())
    assert "the final model has reached north" in coordinator
    assert "no confirmation" not in coordinator
    assert "NVIDIA GPU" in hospital.said
    (result,) = final_models.list_results(hospital.out)
    assert load_file(result / "model.safetensors")["w"][0] == 4, "a thread for each of its cores"

    with hospital.running_slurm_job(patience=0.5) as queued:  # the coordinator is gone by now
        assert queued.wait(60) == 0


@for_release
def test_the_manuals_slurm_job_fails_with_the_training(tmp_path: Path, capfd) -> None:
    hospital = Hospital(tmp_path)
    with hospital.running_slurm_job(patience=600) as job:
        assert hospital.train(SCRIPT.replace("rnd.submit", "dict"), {"rounds": 1}) != 0
        assert job.wait(30) == 1
    assert "no confirmation" not in "".join(capfd.readouterr())
    assert "digits has failed" in hospital.said.splitlines()[-1]


@for_release
def test_a_site_gets_the_model_with_its_own_figures(hospital: Hospital) -> None:
    evaluation = {"by": "Participants", "baselines": ["Initial", "Alone"]}
    assert hospital.train(SCRIPT, {"rounds": 2, "evaluation": evaluation}) == 0
    (result,) = final_models.list_results(hospital.out)
    np.testing.assert_array_equal(load_file(result / "model.safetensors")["w"], np.full(1000, 2))
    assert "| loss | north | 0 | 4 | 4 |" in (result / "README.md").read_text()
    until(lambda: lines.OFFLINE in hospital.said, 60)
    _, after = hospital.said.split("digits has succeeded after 2 rounds")
    assert "not responding" not in after
    print((result / "README.md").read_text())


@for_release
def test_a_site_only_evaluates_without_rounds(hospital: Hospital, capfd) -> None:
    assert hospital.train(SCRIPT, {"rounds": 0}) == 0
    assert "Succeeded: north evaluated the model" in capfd.readouterr().out
    until(lambda: "it only evaluated a model" in hospital.said, 60)
    consent = yaml.safe_load((hospital.out / "consents" / "digits.north.yaml").read_text())
    assert consent["spec"]["allow"]["roles"] == ["Init", "Evaluate"]
    assert final_models.list_results(hospital.out) == []


@for_release
def test_a_site_hears_that_a_training_has_failed(hospital: Hospital) -> None:
    assert hospital.train(SCRIPT.replace("rnd.submit", "dict"), {"rounds": 1}) != 0
    until(lambda: lines.OFFLINE in hospital.said, 60)
    assert hospital.said.count("digits has failed in round 1") == 1
    assert final_models.list_results(hospital.out) == []


@for_release
def test_an_adapter_opens_and_merges_offline(hospital: Hospital, tmp_path: Path) -> None:
    import peft
    import torch
    import transformers

    sizes = {"hidden_size": 16, "intermediate_size": 32, "num_attention_heads": 2}
    config = transformers.LlamaConfig(vocab_size=32, num_hidden_layers=1, **sizes)
    transformers.LlamaForCausalLM(config).save_pretrained(tmp_path / "tiny")
    mirror = Mirror()
    files = {path.name: path.read_bytes() for path in (tmp_path / "tiny").iterdir()}
    mirror.repositories["org/tiny"] = {OLD: files}
    spec = {"rounds": 1, "model": {"base": {"hub": "org/tiny"}}}
    try:
        hub = {"HF_ENDPOINT": mirror.url, "HF_HOME": str(tmp_path / "hf")}
        assert hospital.train(LORA_SCRIPT, spec, **hub) == 0
    finally:
        mirror.stop()
    (result,) = final_models.list_results(hospital.out)
    assert "base_model: org/tiny" in (result / "README.md").read_text()

    def export(name: str, *options: str) -> Path:
        command = [*FEDTRAIN, "export", str(hospital.out), str(tmp_path / name), *options]
        subprocess.run(command, env={**os.environ, **OFFLINE}, check=True, timeout=200)
        return tmp_path / name

    assert '"org/tiny"' in (export("shared") / "adapter_config.json").read_text()
    adapter = peft.AutoPeftModelForCausalLM.from_pretrained(result, local_files_only=True)
    assert all((t == 0.5).all() for name, t in adapter.named_parameters() if "lora_B" in name)
    tokens = torch.arange(3, 9).unsqueeze(0)
    load = transformers.AutoModelForCausalLM.from_pretrained
    for folder in (result, export("merged", "--merge")):
        found = load(folder, local_files_only=True)(tokens).logits
        torch.testing.assert_close(found, adapter(tokens).logits)
    assert not torch.allclose(load(tmp_path / "tiny")(tokens).logits, adapter(tokens).logits)
