"""Released agents train with today's gateway, and today's agent with a released gateway."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file

from benchmarks.harness.coordinator import PATHS, coordinating, until
from fedoperator.protocol import keys
from fedoperator.runtime import local_commands
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.audit import log as audit_log
from fedoperator.sites.records.ledger.location import Location
from fedoperator.sites.records.results import final_models
from fedtrain.privacy import ledger
from tests.support.releases import LATEST, RELEASES, unpack_release
from tests.support.sealing_commands import ABOUT, command
from tests.support.sites import owner_page
from tests.support.sites.agent import FORGES, HURRIED, Agent
from tests.support.sites.http_proxy import http_proxy
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

BEFORE_0_4 = RELEASES[4]
"""It neither reports progress, nor charges private steps before they run."""
BEFORE_0_8 = RELEASES[8]
"""It does not tell a site how many evaluators are missing from a result."""
TODAY, WITH_PATCHES, BEFORE_PATCHES = "today", "216ec15e", "5cb97011"
ROUNDS = 2
SCRIPT = """\
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(20_000, np.float32)}
for rnd in rounds(model):
    model["w"] += np.linspace(0, 1, 20_000, dtype=np.float32)
    rnd.submit(samples=10)
"""
NAN_SCRIPT = f"""\
import sys

sys.path[:0] = {PATHS.split(os.pathsep)!r}
import numpy as np
from fedtrain import rounds

model = dict(w=np.zeros(20_000, np.float32))
for rnd in rounds(model, evaluate=lambda _: dict(accuracy=np.inf, loss=0.5, samples=9)):
    model["w"] += 1
    rnd.submit(samples=10)
"""
PRIVATE_SCRIPT = """\
import json, os, sys

task = json.loads(os.environ["FEDTRAIN_TASK"])
sys.path[:0] = {images!r}[task["round"] == 2].split(os.pathsep)
import torch
from fedtrain import rounds

model, data = torch.nn.Linear(1, 1), torch.utils.data.TensorDataset(torch.ones(600, 1))
for rnd in rounds(model):
    sgd = torch.optim.SGD(model.parameters(), lr=0.1)
    net, sgd, loader = rnd.private(model, sgd, data, patients=None, batch=8, steps=6, microbatch=1)
    rnd.resume(every=2)
    for (inputs,) in loader:
        net(inputs).sum().backward()
        sgd.step()
        rnd.step()
        if (rnd.number, task["attempt"], len(loader)) == ({killed}, 1, 3):
            os.kill(os.getpid(), 9)
    rnd.submit(samples=600)
"""


def environment_of(version: str, folder: Path) -> dict[str, str]:
    """The variables with which Python imports that version, rather than the installed one."""
    paths = PATHS if version == TODAY else unpack_release(version, folder / version)
    environment = os.environ | {"PYTHONPATH": paths}
    code = "import fedoperator; print(fedoperator.__file__)"
    found = subprocess.check_output([sys.executable, "-c", code], cwd=folder, env=environment)
    assert found.decode().startswith(tuple(paths.split(os.pathsep)))
    return environment


def write_training(folder: Path, script: str = SCRIPT, **changes: object) -> None:
    (folder / "north").mkdir()
    (folder / "north" / "key").write_text(key := keys.generate_key())
    # The site has its own copy, or its consent would list every file of the unpacked releases.
    (folder / "own").mkdir()
    for path in ("train.py", "own/train.py"):
        (folder / path).write_text(script)
    spec = {
        "rounds": ROUNDS,
        "trainer": {"image": "none", "command": ["python", "train.py"]},
        "quorum": {"deadline": "1h"},
        "participants": [{"name": "north", "site": "north"}],
        "compression": {"download": "Int4"},
        **changes,
    }
    objects = [
        ("FederatedTraining", "tiny", spec),
        ("FederatedSite", "north", {"keys": [keys.hash_key(key)]}),
    ]
    documents = [{**ABOUT, "kind": k, "metadata": {"name": n}, "spec": s} for k, n, s in objects]
    (folder / "training.yaml").write_text(yaml.safe_dump_all(documents))


def train(folder: Path, agent: str, gateway: str, **training: Any) -> str:
    """Run the training to its end, and return what the agent printed."""
    write_training(folder, **training)
    address, log = f"127.0.0.1:{local_commands.free_port()}", folder / "north.log"
    words = ["site", "run", f"http://{address}", "--name=north", "--out=north", "--scripts=own"]
    with log.open("w") as output:
        process = subprocess.Popen(
            command(*words, "--yes"),
            cwd=folder,
            env=environment_of(agent, folder),
            stdout=output,
            stderr=output,
        )
    try:
        subprocess.run(
            command("run", "training.yaml", "--out=out", f"--listen={address}"),
            cwd=folder,
            env=environment_of(gateway, folder),
            timeout=240,
            check=True,
        )
    finally:
        process.terminate()
        process.wait(30)
        print(log.read_text())
    return log.read_text()


@pytest.mark.parametrize(
    ("agent", "gateway"),
    [
        (LATEST, TODAY),
        pytest.param(TODAY, LATEST, marks=for_release),
        pytest.param(WITH_PATCHES, TODAY, marks=for_release),
        pytest.param(BEFORE_PATCHES, TODAY, marks=for_release),
        pytest.param(TODAY, WITH_PATCHES, marks=for_release),
    ],
)
def test_a_training_runs_to_its_end(agent: str, gateway: str, tmp_path: Path) -> None:
    said = train(tmp_path, agent, gateway)
    (final,) = tmp_path.glob(f"out/exchange/tiny-*/global/{ROUNDS}/[0-9]*/model.safetensors")
    weights = load_file(final)["w"]
    np.testing.assert_allclose(weights, np.linspace(0, ROUNDS, 20_000), atol=0.2)
    stored = final_models.list_results(tmp_path / "north")
    if agent == BEFORE_PATCHES:  # it knows neither patches nor final models
        assert "round 2: north fetches the global model" in said
        assert stored == []
    else:
        assert said.count("is patching the global model") == ROUNDS - 1
        assert "cannot patch" not in said
        (result,) = stored
        np.testing.assert_array_equal(load_file(result / "model.safetensors")["w"], weights)


@pytest.mark.parametrize(
    ("agent", "gateway"),
    [
        (TODAY, TODAY),
        pytest.param(BEFORE_0_8, TODAY, marks=for_release),
        pytest.param(TODAY, BEFORE_0_8, marks=for_release),
    ],
)
def test_a_score_that_is_not_finite_arrives(agent: str, gateway: str, tmp_path: Path) -> None:
    """Both have today's library. North reports through the gateway, and south through the hub."""
    spec = {
        "rounds": 1,
        "evaluation": {},
        "pods": "Resident",
        "participants": [{"name": "north", "site": "north"}, {"name": "south"}],
        "trainer": {"image": "none", "command": ["env", sys.executable, "train.py"]},
    }
    said = train(tmp_path, agent, gateway, script=NAN_SCRIPT, **spec)
    status, site = RunDir(tmp_path / "out").read_training().status, tmp_path / "north"
    assert status.metrics == {"loss": 0.5}
    if gateway == TODAY:
        assert status.coverage[-1].reasons == {"north": "NotFinite", "south": "NotFinite"}
    assert ("not scored by 2 evaluators" in said) == (agent == gateway)
    assert len(final_models.list_results(site)) == 1
    logged = [entry.get("metrics") for entry in audit_log.read_entries(site)]
    assert {"accuracy": "nan", "loss": 0.5} in logged
    assert "accuracy nan" in owner_page.read_text(owner_page.write_file(site))


@pytest.mark.release
def test_a_released_gateway_gets_no_record_of_progress(tmp_path: Path, monkeypatch) -> None:
    released = unpack_release(BEFORE_0_4, tmp_path / BEFORE_0_4)
    monkeypatch.setattr("benchmarks.harness.coordinator.PATHS", released)
    with (
        coordinating(tmp_path / "run") as gateway,
        http_proxy(gateway.listening.getsockname()[1]) as proxy,
        contextlib.closing(Agent(gateway, tmp_path / "site", url=proxy.url)) as agent,
    ):
        (agent.home / "scripts" / "train.py").write_text(FORGES)
        agent.program = (*HURRIED, "fedoperator.cli")
        agent.start("--yes")
        gateway.offer("north", gateway.model())
        until(lambda: "step 7/9" in agent.said, 60)  # several records have been due by then
    assert not [request for request in proxy.passed if request.path.endswith("/progress")]


@for_release
@pytest.mark.parametrize(
    ("agent", "images", "killed", "charged"),
    [
        (TODAY, (BEFORE_0_4, BEFORE_0_4), 1, [6, 6, 6]),
        (TODAY, (BEFORE_0_4, BEFORE_0_4), 2, [6, 6, 6]),
        (TODAY, (BEFORE_0_4, TODAY), 2, [6, 3, 4]),
        (BEFORE_0_4, (TODAY, TODAY), 2, [6, 6, 6]),
    ],
)
@pytest.mark.real_python  # a fork has imported today's library, whatever the image
def test_a_private_training_survives_a_kill(agent, images, killed, charged, tmp_path, capfd):
    """Each round has one of the `images`. One is `killed` a step after its checkpoint."""
    paths = [PATHS if one == TODAY else unpack_release(one, tmp_path / "image") for one in images]
    script = PRIVATE_SCRIPT.format(images=paths, killed=killed)
    budget = {"epsilon": 3, "delta": 1e-5}
    # The launcher is always the agent's, and would speak for a script that its own Python runs.
    own = {"image": "none", "command": ["env", sys.executable, "train.py"]}
    said = train(tmp_path, agent, TODAY, script=script, privacy={"budget": budget}, trainer=own)
    assert list(tmp_path.glob(f"out/exchange/tiny-*/global/{ROUNDS}/[0-9]*/model.safetensors"))
    known = ledger.read(Location(tmp_path / "north", part="north").folder)
    assert [line.charged for line in known.lines] == charged
    assert "ScriptKilled" in said, "the owner always learns the cause"
    assert "ScriptKilled" in capfd.readouterr().err
