"""Two sites without access to the hub train twice on a base model, and download it only once."""

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from benchmarks.harness.coordinator import PATHS, until
from benchmarks.harness.relay import Relay
from fedoperator.protocol import keys
from fedoperator.runtime import local_commands, processes
from tests.support.hf_mirror import MODEL, OLD, OTHERS, Mirror
from tests.support.local.federation import SCRIPT
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

FEDTRAIN = (sys.executable, "-m", "fedoperator.cli")
MIB = 2**20


class NoHub(Relay):
    """Counts connections, and closes them."""

    def serve(self, agent: socket.socket) -> None:
        pass


class Site:
    """An agent that allows everything. Its `relay` counts the bytes from the gateway."""

    def __init__(self, home: Path, port: int, hub: NoHub, stack: contextlib.ExitStack) -> None:
        self.name, self.out = home.name, home / "out"
        self.key, self.hf_home = keys.generate_key(), home / "hf"
        self.relay = stack.enter_context(Relay(port, down=True))
        self.out.mkdir(parents=True)
        (self.out / "key").write_text(self.key)
        environment = {k: v for k, v in os.environ.items() if not k.startswith("HF_")}
        environment |= {"HF_HOME": str(self.hf_home), "HF_ENDPOINT": f"http://127.0.0.1:{hub.port}"}
        options = [f"--name={self.name}", f"--scripts={home.parent}", f"--out={self.out}", "--yes"]
        process = subprocess.Popen(
            [*FEDTRAIN, "site", "run", f"http://127.0.0.1:{self.relay.port}", *options],
            env=environment | {"PYTHONPATH": PATHS},
            stdin=subprocess.DEVNULL,
        )
        stack.callback(processes.kill, str(self.out / "children"))
        stack.callback(process.wait)
        stack.callback(process.kill)
        until((self.out / "sent").exists, 90)


class Consortium:
    """The sites north and south, and a coordinator that runs one training after the other."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self.port = folder, local_commands.free_port()
        self.hub = stack.enter_context(NoHub(0))
        self.sites = [Site(folder / n, self.port, self.hub, stack) for n in ("north", "south")]

    def train(self, name: str, spec: dict[str, Any], **environment: str) -> list[int]:
        """Run a training to its end, and return the bytes that the gateway sent to each site."""
        people = [{"name": site.name, "site": site.name} for site in self.sites]
        spec = {"rounds": 1, "participants": people, "quorum": {"deadline": "1h"}, **spec}
        objects = [("FederatedTraining", name, spec)]
        objects += [("FederatedSite", s.name, {"keys": [keys.hash_key(s.key)]}) for s in self.sites]
        file, about = self.folder / f"{name}.yaml", {"apiVersion": "fedtrain.dev/v1alpha1"}
        documents = [about | {"kind": k, "metadata": {"name": n}, "spec": s} for k, n, s in objects]
        file.write_text(yaml.safe_dump_all(documents))
        before = [site.relay.passed for site in self.sites]
        options = [f"--out={self.folder / name}", f"--listen=127.0.0.1:{self.port}"]
        environment = {**os.environ, "PYTHONPATH": PATHS, **environment}
        subprocess.run([*FEDTRAIN, "run", file, *options], env=environment, timeout=600, check=True)
        sent = [site.relay.passed - old for site, old in zip(self.sites, before, strict=True)]
        print(f"{name}: bytes from the gateway {sent}, connections to a hub {self.hub.connections}")
        assert self.hub.connections == 0
        assert not any(list(site.hf_home.glob("hub/models--*")) for site in self.sites)
        return sent

    def read_status(self, name: str) -> Any:
        return yaml.safe_load((self.folder / name / "status.yaml").read_text())

    def read_consent(self, name: str) -> Any:
        path = self.sites[0].out / "consents" / f"{name}.north.yaml"
        return yaml.safe_load(path.read_text())["spec"]["allow"]


@pytest.fixture
def consortium(tmp_path: Path) -> Iterator[Consortium]:
    with contextlib.ExitStack() as stack:
        yield Consortium(tmp_path, stack)


@for_release
@pytest.mark.thorough
def test_the_second_training_downloads_no_base_model(consortium: Consortium) -> None:
    files = MODEL | {"model.safetensors": b"w" * MIB}
    check = "import fedtrain\nassert (fedtrain.base_model() / 'tokenizer.json').read_text()\n"
    (consortium.folder / "train.py").write_text(check + SCRIPT)
    spec = {
        "model": {"base": {"hub": "org/large"}},
        "trainer": {"command": ["python", "train.py"]},
        "parameters": {"lr": 0.1},
    }
    mirror = Mirror()
    mirror.repositories["org/large"] = {OLD: files | OTHERS}
    hub = {"HF_ENDPOINT": mirror.url, "HF_HOME": str(consortium.folder / "hf")}
    try:
        first, second = (consortium.train(name, spec, **hub) for name in ("first", "second"))
    finally:
        mirror.stop()
    assert all(MIB < sent < 1.2 * MIB for sent in first)
    assert all(sent < 0.2 * MIB for sent in second)
    status, size = consortium.read_status("second"), sum(map(len, files.values()))
    assert consortium.read_consent("second")["base"] == {**status["base"], "size": size}
    assert status["globalModel"]["baseModel"] == status["base"]["digest"]
