"""The example examples/05-sites in a folder of its own, with the commands of its README."""

import re
import shutil
import subprocess
import time
from pathlib import Path

import yaml

from devcluster.ports import free_ports
from fedoperator.runtime import processes
from tests.support.docs import ROOT, commands
from tests.support.sites.terminals import PATIENCE, Terminal

PAGE = ROOT / "examples" / "05-sites" / "README.md"
HOSPITALS = ("hospital-a", "hospital-b")
OUTS = ("runs/sites", "runs/hospital-a", "runs/hospital-b")


class Example:
    """A folder that has the example's files at the same paths as the repository. The example's
    gateway listens on a free port.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        shutil.copytree(ROOT / "examples" / "05-sites", folder / "examples" / "05-sites")
        self.file = folder / "examples" / "05-sites" / "federation.yaml"
        self.port = str(free_ports(1)[0])

    def command(self, *words: str) -> str:
        """The README's only command that contains all `words`, with the port of the example's
        gateway.
        """
        (found,) = {one for one in commands(PAGE) if all(word in one for word in words)}
        return found.replace("8443", self.port)

    def agent(self, hospital: str, *options: str) -> Terminal:
        """A terminal in which the agent of a hospital runs."""
        typed = self.command("site run http:", f"--name {hospital}")
        return Terminal(" ".join([typed, *options]), self.folder)

    def coordinator(self) -> Terminal:
        return Terminal(self.command("run examples/05-sites", "--listen 127.0.0.1"), self.folder)

    def add_site(self, agent: Terminal) -> None:
        """Paste the FederatedSite that an agent prints into the training's file."""
        printed = agent.shows("- sha256:") + agent.shows("\n")
        with self.file.open("a") as file:
            file.write(printed[printed.index("---") :])

    def reaches_round(self, number: int) -> None:
        """Wait until the coordinator has begun round `number`."""
        record = self.folder / f"runs/sites/rounds/digits-{number:05d}.yaml"
        until = time.monotonic() + PATIENCE
        while not record.exists():
            assert time.monotonic() < until, f"round {number} has not begun"
            time.sleep(0.1)

    def digests(self, out: str) -> list[str]:
        """The digests of all global models of a finished training."""
        status = yaml.safe_load((self.folder / out / "status.yaml").read_text())
        assert status["phase"] == "Succeeded", status
        records = sorted((self.folder / out / "rounds").glob("*.yaml"))
        found = [yaml.safe_load(record.read_text())["status"] for record in records]
        return [status["globalModel"]["digest"] for status in found]

    def digests_of_one_machine(self) -> list[str]:
        """The digests of all global models if a single `fedtrain run` trains all participants.

        The participants' processes stay, so that no round imports their modules again.
        """
        document, *_ = yaml.safe_load_all(self.file.read_text())
        document["spec"]["pods"] = "Resident"
        for participant in document["spec"]["participants"]:
            participant.pop("site", None)
        self.file.with_name("alone.yaml").write_text(yaml.safe_dump(document))
        typed = re.sub(r"--listen \S+ --out \S+", "--out runs/alone", self.command("--listen 127"))
        typed = typed.replace("federation.yaml", "alone.yaml")
        ended = subprocess.run(
            ["bash", "-c", typed], cwd=self.folder, capture_output=True, text=True, timeout=300
        )
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return self.digests("runs/alone")

    @property
    def processes(self) -> list[int]:
        """All processes that the coordinator and the agents have started."""
        return [pid for out in OUTS for pid in processes.find_marked(str(self.folder / out))]
