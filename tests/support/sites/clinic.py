"""A real agent, and the `fedtrain run` of one tiny training after another for its site."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Self

import yaml

from benchmarks.harness.coordinator import PATHS, until
from fedoperator.owner import folder_kinds
from fedoperator.protocol import keys
from fedoperator.runtime import processes
from fedoperator.sites.records.audit import log, verify
from fedoperator.sites.records.consent import yaml_file
from fedoperator.sites.records.consent.coverage import Consent

SCRIPT = """\
import os, pathlib, time
import numpy as np
from fedtrain import rounds

data = pathlib.Path(os.environ["DATA"])
model = {"w": np.zeros(4, np.float32)}

def evaluate(model):
    return {"loss": float(((model["w"] - 4) ** 2).mean()), "</script><img id=evil src=x>": 1.0}

for rnd in rounds(model, evaluate=evaluate):
    while (data / "hold").exists():
        time.sleep(0.05)
    if (data / "error").exists():
        raise ValueError((data / "error").read_text())
    model["w"] += 1
    rnd.submit(samples=10)
"""
"""It trains until the file `hold` leaves its data folder, and fails with the text of `error`."""


class Clinic:
    """A context manager with the site north in `folder`, whose gateway listens on `port`."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self._address = folder, f"127.0.0.1:{port}"
        self.out, self.data, self.scripts = (folder / name for name in ("site", "data", "scripts"))
        for path in (self.out, self.data, self.scripts):
            path.mkdir(parents=True)
        (self.scripts / "train.py").write_text(SCRIPT)
        (self.out / "key").write_text(keys.generate_key())
        self._started: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in reversed(self._started):
            process.kill()
            process.wait()
        processes.kill(str(self.folder))
        print((self.folder / "said").read_text())

    def start_agent(self) -> subprocess.Popen[bytes]:
        places = f"--scripts={self.scripts}", f"--out={self.out}"
        process = self._start("site", "run", f"http://{self._address}", "--name=north", *places)
        until(lambda: folder_kinds.is_agent_folder(self.out), 60)
        return process

    def start_training(self, name: str, *flags: str, **spec: Any) -> subprocess.Popen[bytes]:
        """Run a training of one round with the folder `name`. By default, only north takes part."""
        about = {"apiVersion": "fedtrain.dev/v1alpha1"}
        spec = {
            "rounds": 1,
            "trainer": {"image": "none", "command": ["python", "train.py"]},
            "participants": [{"name": "north", "site": "north"}],
            "quorum": {"deadline": "1h"},
            **spec,
        }
        known = {"keys": [keys.hash_key((self.out / "key").read_text().strip())]}
        documents = [
            {**about, "kind": "FederatedTraining", "metadata": {"name": name}, "spec": spec},
            {**about, "kind": "FederatedSite", "metadata": {"name": "north"}, "spec": known},
        ]
        has_site = any("site" in participant for participant in spec["participants"])
        (file := self.scripts / f"{name}.yaml").write_text(
            yaml.safe_dump_all(documents[: 1 + has_site])
        )
        out, listen = self.folder / name, [f"--listen={self._address}"] if has_site else []
        process = self._start("run", str(file), f"--out={out}", *listen, *flags)
        until(lambda: (out / "status.yaml").exists() or process.poll() is not None, 60)
        assert process.poll() is None
        return process

    def read_consent(self, training: str) -> Consent:
        return yaml_file.load(self.out / "consents" / f"{training}.north.yaml").consent

    def await_entry(self, training: str, event: str, **fields: object) -> None:
        """Wait until the audit log has such an entry."""
        wanted = {"training": training, "event": event, **fields}.items()

        def is_logged() -> bool:
            entries = verify.verify(log.read_lines(self.out), {}).entries
            return any(wanted <= entry.items() for entry in entries)

        until(is_logged, 90)

    def await_output(self, text: str) -> None:
        """Wait until the agent or a run has printed `text`."""
        until(lambda: text in (self.folder / "said").read_text(), 90)

    def _start(self, *words: str) -> subprocess.Popen[bytes]:
        with (self.folder / "said").open("a") as output:
            process = subprocess.Popen(
                [sys.executable, "-m", "fedoperator.cli", *words],
                env={**os.environ, "PYTHONPATH": PATHS},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self._started.append(process)
        return process
