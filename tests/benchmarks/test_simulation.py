"""The benchmark of 100 clients does the same work in NumPy and in torch, counts all CPU time, and
keeps Ray off the network."""

import gzip
import importlib
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from benchmarks.simulation import systems
from benchmarks.simulation.__main__ import compare

pytestmark = [pytest.mark.release, pytest.mark.processes]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A prepared folder with 20 images for each client, in which each digit is a bright row."""
    for kind, count in (("train", 2000), ("t10k", 50)):
        labels = np.random.default_rng(0).integers(0, 10, count, np.uint8)
        images = np.zeros((count, 28, 28), np.uint8)
        images[np.arange(count), 2 * labels] = 255
        for name, values in (("images", images), ("labels", labels)):
            header = bytes([0, 0, 8, values.ndim]) + np.array(values.shape, ">u4").tobytes()
            file = tmp_path / systems.FILES[f"{kind}-{name}"]
            file.write_bytes(gzip.compress(header + values.tobytes()))
    systems.prepare_folder(tmp_path / "run", tmp_path, "NumPy")
    return tmp_path / "run"


def run_python(code: str, *arguments: Path) -> str:
    """`Watch` ends all descendants of its process, so it must not run in pytest's."""
    return subprocess.check_output([sys.executable, "-c", code, *arguments], text=True, timeout=120)


def test_numpy_and_torch_train_the_same_weights(folder: Path, monkeypatch, request) -> None:
    monkeypatch.syspath_prepend(folder)
    trained, scores = [], []
    for name in ("task", "with_numpy", "with_torch"):
        request.addfinalizer(lambda name=name: sys.modules.pop(name, None))
    for network in map(importlib.import_module, ("with_numpy", "with_torch")):
        model = network.build()
        assert network.train(model, 7, 1) == 20
        trained.append(network.view_arrays(model).values())
        scores.append(network.evaluate(model))
    for in_numpy, in_torch in zip(*trained, strict=True):
        assert in_numpy.any()
        np.testing.assert_allclose(in_numpy, in_torch.T, atol=1e-6)
    assert scores[0] == scores[1]


def test_fedtrain_trains_and_scores_a_round(folder: Path) -> None:
    outcome = systems.run_fedtrain(folder, rounds=1)
    assert outcome.rounds == 1
    assert outcome.accuracy > 0.2


def test_the_time_of_a_worker_that_nobody_waits_for_counts() -> None:
    code = """
import os, signal, time
from benchmarks.federations import watching

reading, writing = os.pipe()
with watching.Watch() as watch:
    if os.fork() == 0:
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # as Ray does
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        if os.fork() == 0:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            while time.process_time() < 0.5:
                pass
            os.write(writing, b"x")
            time.sleep(60)
        try:
            os.wait()
        finally:
            os._exit(0)
    os.read(reading, 1)
print(watch.processor)
"""
    assert float(run_python(code)) > 0.4


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
def test_flowers_simulation_starts_with_nothing_but_loopback(tmp_path: Path) -> None:
    """A script stands in for the SuperLink, so that a failure of this test cannot start Ray."""
    program = tmp_path / "flower-superlink"
    program.write_text(f"""#!{sys.executable}
import os, socket, sys
print(os.readlink("/proc/self/ns/net"), *dict(socket.if_nameindex()).values(), flush=True)
socket.create_server(("127.0.0.1", int(sys.argv[sys.argv.index("--port") + 1]))).accept()
""")
    program.chmod(0o755)
    code = """
import pathlib, sys
from benchmarks.federations import environments, flower, watching

folder = pathlib.Path(sys.argv[1])
environments.peers = lambda: folder / "python"
with watching.Watch():
    flower.SuperLink(folder, {}, simulated_nodes=2)
"""
    run_python(code, tmp_path)
    namespace, *interfaces = (tmp_path / "superlink.log").read_text().split()
    assert namespace != os.readlink("/proc/self/ns/net")
    assert interfaces == ["lo"]


def test_the_ratios_name_a_system_that_missed_the_target() -> None:
    def result(accuracy: float, processor: float, memory: int) -> systems.Result:
        outcome = systems.Outcome(rounds=3, accuracy=accuracy)
        return systems.Result(outcome=outcome, processor=processor, wall=1, memory=memory)

    results = {"fedtrain": result(0.97, 30, 100), "Flower": result(0.98, 20, 400)}
    assert compare(results).endswith("1.50 times Flower's CPU time, and 0.25 times its memory.")
    results["Flower"] = result(0.9, 20, 400)
    assert compare(results).endswith("Flower did not reach 97%.")
