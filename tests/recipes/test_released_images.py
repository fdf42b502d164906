"""A training on images that 0.6.0 began ends as that release would have ended it."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys

import numpy as np
import PIL.Image
import pytest
import yaml

from benchmarks.harness.coordinator import PATHS, until
from fedoperator.protocol import keys
from fedoperator.runtime import local_commands, processes
from fedtrain.contract import (
    BASE_ENV,
    DATA_ENV,
    ROOT_ENV,
    SCRATCH_ENV,
    TASK_ENV,
    DataFile,
    TrainedFiles,
    encode_task,
)
from tests.support.hf_mirror import OLD, Mirror
from tests.support.participant.exchange import inherited_environment
from tests.support.recipes import run_jobs
from tests.support.recipes.images import ImageSite, draw, save_vision_model, write_colors
from tests.support.releases import RELEASES, unpack_release
from tests.support.sites.audit_logs import read_entries, site_log

pytestmark = [pytest.mark.release, pytest.mark.processes]

BEFORE, ITS_READING = RELEASES[7], 4


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return unpack_release(BEFORE, tmp_path_factory.mktemp("code") / "released")


@pytest.fixture
def published_base(tmp_path, monkeypatch):
    save_vision_model(base := tmp_path / "base", "gemma3")
    mirror = Mirror()
    mirror.repositories["org/gemma"] = {OLD: {f.name: f.read_bytes() for f in base.iterdir()}}
    for name in [name for name in os.environ if name.startswith("HF_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HF_ENDPOINT", mirror.url)
    monkeypatch.setenv("HF_HOME", str(tmp_path / "hf"))
    yield
    mirror.stop()


def write_scans(folder):
    """Eight records. One has 12 of 16 bits and a burned-in mark, which new trainings ignore."""
    write_colors(folder, "train", 8)
    pixels = np.random.default_rng(0).integers(4096, size=(128, 128), dtype=np.uint16)
    pixels[0, 0] = 65535
    PIL.Image.fromarray(pixels).save(folder / "scans/train-3.png")


def write_training(folder, rounds):
    recipe = {"name": "SFT", "images": True, "data": {"files": ["train.jsonl"]}}
    training = {
        "rounds": rounds,
        "pods": "Resident",
        "model": {"base": {"hub": "org/gemma"}},
        "recipe": recipe | {"steps": 2, "batchSize": 4},
        "adapters": {"rank": 2},
        "participants": [{"name": "north", "site": "north"}],
        "quorum": {"minimum": 1, "deadline": "1h"},
    }
    site = {"keys": [keys.hash_key((folder / "north/key").read_text())]}
    objects = [("FederatedTraining", "tiny", training), ("FederatedSite", "north", site)]
    about = {"apiVersion": "fedtrain.dev/v1alpha1"}
    documents = [about | {"kind": k, "metadata": {"name": n}, "spec": s} for k, n, s in objects]
    (folder / "tiny.yaml").write_text(yaml.safe_dump_all(documents))


@contextlib.contextmanager
def run_training(folder, paths, port, *options):
    """Yield the coordinator and the agent, which gets `options`, and interrupt both afterwards."""
    base, address = folder.with_name("base"), f"127.0.0.1:{port}"
    env = os.environ | {"PYTHONPATH": paths, "DATA": str(folder.with_name("data"))}
    commands = {
        "out": ["run", "tiny.yaml", f"--listen={address}"],
        "north": [
            "site",
            "run",
            f"http://{address}",
            "--name=north",
            f"--scripts={base}",
            *options,
        ],
    }
    with contextlib.ExitStack() as stack:
        started = []
        for out, words in commands.items():
            stack.callback(processes.kill, str(folder / out / "children"))
            command = [sys.executable, "-m", "fedoperator.cli", *words, f"--out={folder / out}"]
            process = subprocess.Popen(command, cwd=folder, env=env, stdin=subprocess.DEVNULL)
            stack.callback(process.wait)
            stack.callback(process.kill)
            started.append(process)
        yield started
        for process in started:
            process.send_signal(signal.SIGINT)
            process.wait(120)


@pytest.mark.usefixtures("published_base")
@pytest.mark.real_python  # a forked recipe has imported Transformers without torchvision
def test_it_ends_with_the_released_digest_and_needs_no_new_consent(tmp_path, released):
    folder, port = tmp_path / "training", local_commands.free_port()
    write_scans(tmp_path / "data")
    (north := folder / "north").mkdir(parents=True)
    (north / "key").write_text(keys.generate_key())

    def read_status():
        file = folder / "out/status.yaml"
        return yaml.safe_load(file.read_text()) if file.exists() else {}

    def read_consent():
        return yaml.safe_load((north / "consents/tiny.north.yaml").read_text())["spec"]

    write_training(folder, rounds=1000)
    with run_training(folder, released, port, "--yes") as both:

        def has_ended():
            return any(process.poll() is not None for process in both)

        until(lambda: has_ended() or read_status().get("round", 0) >= 2, 600)
        assert not has_ended()
    write_training(folder, rounds=read_status()["round"] + 1)
    consent, digests = read_consent(), []
    begun = shutil.copytree(folder, tmp_path / "begun", symlinks=True)
    for paths in (released, PATHS):
        shutil.rmtree(folder)
        shutil.copytree(begun, folder, symlinks=True)
        # Without --yes, only the stored consent allows work.
        with run_training(folder, paths, port) as (coordinator, _):
            assert coordinator.wait(600) == 0
        assert (read_status()["phase"], read_consent()) == ("Succeeded", consent)
        digests.append(read_status()["globalModel"]["digest"])
    assert digests[0] == digests[1]
    first, *_, last = read_entries(north, "data used")
    assert ("imagesDigest" in first, "imagesDigest" in last) == (False, True)
    assert first["digest"] == last["digest"]
    assert site_log(north, "--verify") == 0


def test_a_round_continues_from_its_checkpoint_with_another_cache(tmp_path, monkeypatch, released):
    monkeypatch.setattr("fedtrain.contract.history.READING", ITS_READING)
    site, note = ImageSite(tmp_path, monkeypatch), tmp_path / "note.json"
    write_scans(site.data)
    site.begin("--images", "--lora")
    whole, broken, resumed = (site.task(1, n, steps=8, batchSize=2) for n in (1, 2, 3))

    def describe_job(task, scratch, stop=None):
        env = {BASE_ENV: site.base, DATA_ENV: site.data, ROOT_ENV: site.exchange.root}
        env |= {SCRATCH_ENV: tmp_path / scratch, TASK_ENV: encode_task(task)}
        job = {"kind": "fedtrain.recipes.sft.recipe:SFT", "words": site.words, "env": env}
        return job | {"stop": stop, "bf16": False, "note": note}

    def run(paths, *jobs):
        (file := tmp_path / "jobs.json").write_text(json.dumps(jobs, default=str))
        env = inherited_environment() | {"PYTHONPATH": paths, "OMP_NUM_THREADS": "1", "RANK": "0"}
        subprocess.run([sys.executable, run_jobs.__file__, file], env=env, check=True, timeout=600)
        return json.loads(note.read_text())

    begun = run(released, describe_job(whole, "whole"), describe_job(broken, "broken", stop=3))
    assert "/released/" in begun["code"]
    draw(site.data / "unrelated.png", "r")  # which would have changed the release's cache key
    assert run(PATHS, describe_job(resumed, "broken"))["steps"] == 8 - 3
    assert site.update(whole).any()
    assert site.update(resumed).tobytes() == site.update(whole).tobytes()


def test_a_released_agent_reads_a_note_with_images(released):
    digest = f"sha256:{'1' * 64}"
    files = TrainedFiles.from_files([DataFile(name="a.csv", size=7, digest=digest)], digest)
    code = "import fedtrain.contract as c; print(c.TrainedFiles.from_json(input()).to_json())"
    env = inherited_environment() | {"PYTHONPATH": released}
    read = subprocess.check_output(
        [sys.executable, "-c", code], input=files.to_json(), text=True, env=env, timeout=60
    )
    assert json.loads(read).keys() == {"listed", "count", "size", "digest"}
    assert json.loads(read)["digest"] == files.digest
