"""An SFT training that 0.5.0 began ends with that version's digest, although today's version would
read its records differently and train more token rows."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import torch
import transformers
import yaml

from benchmarks.harness.coordinator import PATHS, until
from fedoperator.runtime import processes
from tests.support.recipes.sft import SIZES
from tests.support.recipes.templates import a_chat, a_chat_tokenizer, read_template
from tests.support.releases import RELEASES, unpack_release

pytestmark = [pytest.mark.release, pytest.mark.processes]

ROUNDS = 24
TOOL = {"name": "find", "description": "Finds a bed."}
CALL = {"role": "assistant", "tool_calls": [{"name": "find", "args": {"ward": 7}}]}
RECORDS = [
    {"messages": [*a_chat("Where?"), CALL], "tools": [TOOL]},
    {"messages": a_chat("Can you find a bed?", "Yes."), "functions": [TOOL]},
    {"messages": a_chat("Is <image> red?", "No."), "images": ["rash.png"]},
]


def write_base(folder: Path) -> None:
    """The model has never learned the added tokens that its template writes into answers."""
    markers = ["<think>", "</think>", "<tool_call>"]
    tokenizer = a_chat_tokenizer(read_template("qwen3"), *markers)
    torch.manual_seed(0)
    sizes = SIZES | {"vocab_size": len(tokenizer), "eos_token_id": tokenizer.eos_token_id}
    model = transformers.LlamaForCausalLM(transformers.LlamaConfig(**sizes))
    model.lm_head.weight.data[tokenizer.convert_tokens_to_ids(markers)] = 0.01
    model.save_pretrained(folder)
    tokenizer.save_pretrained(folder)


def write_training(folder: Path) -> None:
    write_base(folder / "base")
    (folder / "data").mkdir()
    (folder / "data/train.jsonl").write_text("".join(json.dumps(one) + "\n" for one in RECORDS))
    recipe = {"name": "SFT", "data": {"files": ["train.jsonl"]}, "steps": 6, "batchSize": 2}
    spec = {
        "rounds": ROUNDS,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": recipe | {"learningRate": 0.01},
        "adapters": {"rank": 2},
        "participants": [{"name": "north", "data": {"claimName": "data"}}],
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = about | {"metadata": {"name": "calls"}, "spec": spec}
    (folder / "calls.yaml").write_text(yaml.safe_dump(document))


def read_status(out: Path) -> dict:
    file = out / "status.yaml"
    return yaml.safe_load(file.read_text()) if file.exists() else {}


def run(paths: str, out: Path, *, interrupt: bool = False) -> dict:
    """Run the training with the code in `paths`, to its end or for a round. Returns its status."""
    words = ["run", "calls.yaml", f"--out={out}", "--claim=base=base", "--claim=data=data"]
    process = subprocess.Popen(
        [sys.executable, "-m", "fedoperator.cli", *words],
        cwd=out.parent,
        env=os.environ | {"PYTHONPATH": paths, "OMP_NUM_THREADS": "1"},
        stdin=subprocess.DEVNULL,
    )
    try:
        if interrupt:
            until(lambda: process.poll() is not None or read_status(out).get("round", 0) >= 2, 600)
            process.send_signal(signal.SIGINT)
        process.wait(600)
    finally:
        process.kill()
        process.wait()
        processes.kill(str(out / "children"))
    return read_status(out)


def test_it_ends_with_the_digest_of_the_released_version(tmp_path):
    released = unpack_release(RELEASES[6], tmp_path / "released")
    write_training(tmp_path)
    expected = run(released, tmp_path / "whole")
    begun = run(released, tmp_path / "continued", interrupt=True)
    assert 2 <= begun["round"] < ROUNDS
    continued = run(PATHS, tmp_path / "continued")
    assert expected["phase"] == continued["phase"] == "Succeeded"
    assert continued["globalModel"]["digest"] == expected["globalModel"]["digest"]
    assert continued["globalModel"]["digest"] != begun["globalModel"]["digest"]
    logs = "".join(file.read_text() for file in (tmp_path / "continued").rglob("*.log"))
    assert "is misread as it was before 0.6.0" in logs
    assert "<think> was never trained, and this training's adapter has no embedding" in logs
