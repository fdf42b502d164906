"""`fedtrain run` reaches the same model whether it forks the recipe's tasks or starts them."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from fedoperator.runtime import processes
from tests.support.forking.programs import REAL
from tests.support.local.federation import PATHS, Federation
from tests.support.recipes.sft import a_model, a_tokenizer
from tests.support.tiers import for_release

pytestmark = [pytest.mark.processes, pytest.mark.linux]

WITHOUT_FORKS = """
import sys
from fedoperator.cli import main
from fedoperator.runtime import fork_servers, processes

fork_servers.ForkServers.start = lambda _, command, marker, offer: processes.start(command, marker)
sys.exit(main.main(sys.argv[1:]))
"""


def write_training(federation: Federation, pods: str) -> list[str]:
    """Return the options of `fedtrain run`. The model has dropout, so the generators matter."""
    base, data = federation.folder / "base", federation.folder / "data"
    a_model(attention_dropout=0.2).save_pretrained(base)
    a_tokenizer().save_pretrained(base)
    data.mkdir()
    rows = [{"prompt": f"w{5 + n} " * (1 + n % 4), "completion": "w21 w22"} for n in range(5)]
    for name, own in (("train.jsonl", rows[:4]), ("test.jsonl", rows[4:])):
        (data / name).write_text("".join(json.dumps(row) + "\n" for row in own))
    files = {"files": ["train.jsonl"], "testFiles": ["test.jsonl"]}
    spec = {
        "rounds": 2,
        "pods": pods,
        "model": {"base": {"claimName": "base"}},
        "adapters": {"rank": 2},
        "recipe": {"name": "SFT", "data": files, "steps": 2, "batchSize": 2},
        "evaluation": {"by": "north"},
        "participants": [{"name": name, "data": {"claimName": "data"}} for name in ("north", "b")],
        "quorum": {"minimum": 2},
    }
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    federation.file.write_text(json.dumps(kind | {"metadata": {"name": "tiny"}, "spec": spec}))
    return [f"--claim=base={base}", f"--claim=data={data}"]


def list_forks(federation: Federation) -> list[int]:
    """The server, its keepers and their tasks, which all have the server's command line."""
    found = []
    for pid in federation.processes:
        with contextlib.suppress(OSError):
            if (
                b"fedtrain.fork_server\0fedtrain.recipes"
                in Path(f"/proc/{pid}/cmdline").read_bytes()
            ):
                found.append(pid)
    return found


def has_forked_round(federation: Federation) -> bool:
    tasks = federation.out.glob("children/*-train-*")
    marked = {pid for task in tasks for pid in processes.find_marked(str(task))}
    return not marked.isdisjoint(list_forks(federation))


@pytest.mark.parametrize("pods", ["PerRound", pytest.param("Resident", marks=for_release)])
def test_a_forked_run_that_is_killed_ends_with_the_digest_of_a_fresh_one(tmp_path, pods):
    with contextlib.closing(Federation(tmp_path)) as federation:
        options = write_training(federation, pods)
        run = federation.start(*options, **REAL)
        federation.wait_for(lambda: has_forked_round(federation), 200)
        started = Path(f"/proc/{run.pid}/task").glob("*/children")
        children = {int(pid) for file in started for pid in file.read_text().split()}
        assert len(children.intersection(list_forks(federation))) == 1  # the initial model's server
        run.kill()
        assert run.wait() == -signal.SIGKILL
        federation.wait_for(lambda: not federation.processes, 120)
        resumed = federation.run(*options)
        assert resumed.returncode == 0, resumed.stderr
        assert "resuming at round" in resumed.stdout
        assert not federation.processes
        forked = federation.digest, federation.status["metrics"]

        federation.out = tmp_path / "fresh"
        command = [sys.executable, "-c", WITHOUT_FORKS, "run", federation.file, *options]
        command.append(f"--out={federation.out}")
        subprocess.run(command, env=os.environ | {"PYTHONPATH": PATHS}, check=True, timeout=600)
        assert forked == (federation.digest, federation.status["metrics"])
