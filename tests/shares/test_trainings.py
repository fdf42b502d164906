"""Trainings on two nodes of real NFS and SMB shares end with the model that a local disk gives."""

import json
import shlex
import shutil
import sys

import pytest

from fedtrain.files import base_model
from tests.support.local.federation import Federation
from tests.support.shares import guest

pytestmark = [pytest.mark.release, pytest.mark.system, pytest.mark.real_python]

SCRIPT = """
import os, signal, sys, time
import numpy as np
from fedtrain import rounds

target = float(sys.argv[1])
model = {"w": np.arange(5000, dtype=np.float32), "b": np.zeros(5000, np.float32)}
for rnd in rounds(model):
    first = rnd.resume().get("step", 0)
    print(f"round {rnd.number} begins at step {first}", flush=True)
    for step in range(first, 4):
        for values in model.values():
            values += 0.1 * (target - values)
        rnd.step(step=step + 1)
        if "INTERRUPT" in os.environ and (target, rnd.number, step) == (1, 2, 1):
            os.kill(int(os.environ["RUNNER_PID"]), signal.SIGINT)
            while True:  # until SIGTERM makes `step` save a checkpoint and exit
                time.sleep(0.1)
                rnd.step(step=step + 1)
    rnd.submit(samples=10)
"""
COMMON = {"retries": 0, "output": {"claimName": "models"}}


def train_locally(federation, *flags):
    """This also compiles the modules, which the guest cannot do for later processes."""
    done = federation.run(*flags, PYTHONDONTWRITEBYTECODE="", OMP_NUM_THREADS="1")
    assert done.returncode == 0, done.stderr
    return federation


def build_command(share, nodes, *flags):
    program = [sys.executable, "-m", "tests.support.shares.two_nodes", share, nodes]
    return shlex.join([*program, "--jobs", "4", "--give-up-after", "20s", *flags])


def train_on_share(local, folder, share, command):
    """Repeat a local training in a guest, and copy the server's files to `folder`/share."""
    shared = Federation(folder)
    for name in ("federation.yaml", "train.py"):
        shutil.copy(local.folder / name, folder)
    guest.run(folder, "sh", "-c", f"{command} && cp -r /srv/{share} share", seconds=1800)
    return shared


def read_weights(output):
    return {path.name: path.read_bytes() for path in output.glob("linear/*.safetensors")}


def list_files(folder):
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file())


def list_exchange(volumes):
    (training,) = (volumes / "exchange").glob("linear-*")
    return list_files(training)


def check_same_result(shared, local):
    assert (shared.status["phase"], shared.digest) == ("Succeeded", local.digest)
    assert read_weights(shared.folder / "share/output") == read_weights(local.out / "output") != {}
    assert list_exchange(shared.folder / "share") == list_exchange(local.out)
    # A fault of the volume is retried despite `retries: 0`, but each attempt has its own log.
    assert list_files(shared.out / "logs") == list_files(local.out / "logs")


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    federation = Federation(tmp_path_factory.mktemp("local"))
    (federation.folder / "train.py").write_text(SCRIPT)
    trainer = {"image": "none", "command": ["python", "train.py"]}
    federation.of(
        {"north": ["1"], "south": ["5"]},
        rounds=2,
        trainer=trainer | {"terminationGracePeriodSeconds": 120},
        aggregation={"shards": 2},
        keep={"last": 2},
        **COMMON,
    )
    return train_locally(federation)


@pytest.mark.parametrize("share", ["nfs4", "nfs3", "smb"])
def test_a_sharded_training_resumes_on_another_node_and_is_pruned(local, tmp_path, share):
    command = f"INTERRUPT=1 {build_command(share, 'ab')}; {build_command(share, 'ba')}"
    shared = train_on_share(local, tmp_path, share, command)

    check_same_result(shared, local)
    assert shared.model.name == "model.safetensors.index.json"
    logs = {path.name: path.read_text() for path in (shared.out / "logs").iterdir()}
    assert "round 2 begins at step 2" in logs["linear-train-2-north-1.log"]
    assert not [name for name, text in logs.items() if "could not remove" in text]
    kept = list_exchange(tmp_path / "share")
    assert not [path for path in kept if path.startswith(("global/0/", "updates/north/1/"))]


def test_a_language_model_trains_with_a_rank_on_each_node(tmp_path, tmp_path_factory):
    from tests.support.recipes import sft

    base, data = tmp_path_factory.mktemp("base"), tmp_path_factory.mktemp("data")
    sft.a_model().save_pretrained(base)
    sft.a_tokenizer().save_pretrained(base)
    rows = [{"prompt": f"w{5 + n} w20", "completion": f"w{21 + n}"} for n in range(8)]
    (data / "train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    pinned = {"claimName": "base", "digest": base_model.compute_digest(base)}
    local = Federation(tmp_path_factory.mktemp("local")).of(
        pods="Resident",
        trainer={"image": "none", "nodes": 2},
        recipe={"name": "SFT", "data": {"files": ["train.jsonl"]}, "steps": 2, "batchSize": 4},
        parameters={},
        # Importing the initial model spares the guest four processes with torch.
        model={"base": pinned, "claimName": "base", "path": "model.safetensors"},
        participants=[
            {"name": "north", "data": {"claimName": "north"}, "scratch": {"claimName": "scratch"}}
        ],
        **COMMON,
    )
    claims = ("--claim", f"base={base}", "--claim", f"north={data}")
    train_locally(local, *claims)

    with guest.allow_large_processes():
        shared = train_on_share(local, tmp_path, "nfs4", build_command("nfs4", "ab", *claims))
    check_same_result(shared, local)
    assert list(tmp_path.glob("share/scratch/north/*/north/tokens/files/*/end.json"))
