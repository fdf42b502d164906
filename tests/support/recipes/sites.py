"""Runs a recipe's training with a real agent, on the base model in the folder `base`."""

import subprocess

import yaml

from benchmarks.harness.coordinator import until
from fedoperator.protocol import keys
from fedoperator.runtime import local_commands, processes
from tests.support.sealing_commands import ABOUT, command


def write_training(folder, *others, **spec):
    spec = {"pods": "Resident", "weight": {"by": "Tokens"}, "optimizerState": "Keep", **spec}
    spec["model"] = {"base": {"claimName": "base"}}
    training = {**ABOUT, "kind": "FederatedTraining", "metadata": {"name": "tiny"}, "spec": spec}
    (folder / "federation.yaml").write_text(yaml.safe_dump_all([training, *others]))


def read_logs(out):
    return "".join(path.read_text() for path in sorted((out / "logs").glob("*")))


class Sites:
    """A coordinator and the agent of north. The participants at other sites never report."""

    def __init__(self, folder):
        self.folder, self.started = folder, []

    def start(self, names, *options, hosted=(), **spec):
        folder, documents = self.folder, []
        for name in names:
            (folder / name).mkdir()
            (folder / name / "key").write_text(key := keys.generate_key())
            site = {"metadata": {"name": name}, "spec": {"keys": [keys.hash_key(key)]}}
            documents.append({**ABOUT, "kind": "FederatedSite", **site})
        participants = [{"name": name, "site": name} for name in names]
        participants += [{"name": name, "data": {"claimName": name}} for name in hosted]
        quorum = {"minimum": len(participants), "deadline": "1h"}
        write_training(folder, *documents, participants=participants, quorum=quorum, **spec)
        address = f"127.0.0.1:{local_commands.free_port()}"
        claims = [f"--claim={name}={name}" for name in (*hosted, "base")] if hosted else []
        self._run("out", "run", "federation.yaml", f"--listen={address}", *claims)
        agent = ("site", "run", f"http://{address}", "--name=north", "--scripts=.")
        self._run("north", *agent, *options)

    def _run(self, out, *words):
        with (self.folder / f"{out}.log").open("w") as log:
            words, streams = command(*words, f"--out={out}"), {"stdout": log, "stderr": log}
            process = subprocess.Popen(words, cwd=self.folder, stdin=subprocess.DEVNULL, **streams)
        self.started.append(process)

    def answer(self, *options):
        """Answer the request as the owner, and return what it has shown."""
        until((self.folder / "north/consents/tiny.north.yaml").exists, 120)
        words = command("consent", "tiny.north", "--out=north", *options)
        return subprocess.check_output(
            words, cwd=self.folder, input="yes\n", text=True, timeout=120
        )

    @property
    def log(self):
        return read_logs(self.folder / "north")

    @property
    def scripts(self):
        return processes.find_marked(str(self.folder / "north/children"))

    def close(self):
        for process in self.started:
            process.kill()
            process.wait(30)
        for out in ("out", "north"):
            processes.kill(str(self.folder / out / "children"))
            print((self.folder / f"{out}.log").read_text())
        print(self.log)
