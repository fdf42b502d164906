"""A training that a release began keeps that version's arithmetic, and so ends with its digest."""

import shutil
import signal
import subprocess
import sys

import pytest
import yaml

from benchmarks.harness.coordinator import PATHS, until
from devcluster import simulated_gpu
from tests.support.recipes.images import ImageSite
from tests.support.recipes.sft import Site
from tests.support.releases import RELEASES, unpack_release

pytestmark = [pytest.mark.gpu, pytest.mark.release]

CASES = {
    "0.5.0-two ranks on the CPU": (RELEASES[6], 0, 2, {}),
    "0.5.0-one GPU": (RELEASES[6], 1, 1, {}),
    "0.5.0-two GPUs": (RELEASES[6], 2, 2, {"packing": True, "fsdp": True}),
    "0.6.0-one GPU": (RELEASES[7], 1, 1, {}),
    "0.6.0-images on the CPU": (RELEASES[7], 0, 1, {"images": True, "maxLength": 256}),
    "0.7.0-one thread on the CPU": (RELEASES[8], 0, 1, {}),
    "0.7.0-a whole GPU": (RELEASES[8], 1, 1, {}),
}


@pytest.mark.parametrize("case", CASES)
def test_it_ends_with_the_digest_of_that_version(tmp_path, monkeypatch, case):
    commit, gpus, ranks, settings = CASES[case]
    released = unpack_release(commit, tmp_path / "released")
    site = (ImageSite if "images" in settings else Site)(tmp_path, monkeypatch)
    site.exchange.stop()
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.delenv("OMP_NUM_THREADS")
    environment = simulated_gpu.build_environment(count=gpus)
    recipe = {"name": "SFT", "data": {"files": ["train.jsonl"]}, "steps": 2, "batchSize": 5}
    spec = {
        "rounds": 2,
        "model": {"base": {"claimName": "base"}},
        "recipe": recipe | {"maxLength": 16} | settings,
        "adapters": {},
        "trainer": {"processesPerNode": ranks},
        "participants": [{"name": "north", "data": {"claimName": "data"}}],
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = about | {"metadata": {"name": "tiny"}, "spec": spec}
    (tmp_path / "tiny.yaml").write_text(yaml.safe_dump(document))

    def read_model(out):
        file = tmp_path / out / "status.yaml"
        status = yaml.safe_load(file.read_text()) if file.exists() else {}
        return status.get("globalModel") or {}

    def train(code, out, rounds):
        """Run until `rounds` rounds are published, and return the model's digest."""
        words = "run", "tiny.yaml", f"--claim=base={site.base}", f"--claim=data={site.data}"
        command = [sys.executable, "-m", "fedoperator.cli", *words, f"--out={out}"]
        env = environment | {"PYTHONPATH": code}
        with subprocess.Popen(command, cwd=tmp_path, env=env, stdin=subprocess.DEVNULL) as run:
            try:
                until(lambda: run.poll() is not None or read_model(out).get("round") == rounds, 600)
            finally:
                run.send_signal(signal.SIGINT)
        assert read_model(out)["round"] == rounds
        return read_model(out)["digest"]

    begun = train(released, "old", 1)
    shutil.copytree(tmp_path / "old", tmp_path / "new", symlinks=True)
    expected = train(released, "old", 2)
    assert train(PATHS, "new", 2) == expected != begun
    log = max((tmp_path / "new/logs").glob("tiny-train-2-*.log")).read_text()
    assert ("a micro-batch has" in log) == bool(gpus)
    assert ("with 1 thread\n" in log) == (not gpus)
    assert "of its memory" not in log
