"""Real agents and coordinators: two studies of one account, and five sites that wait for one."""

import contextlib
import io
import signal
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import until
from devcluster.ports import free_ports
from fedoperator.cli.main import main
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import account
from fedoperator.sites.records.ledger.location import Location
from fedtrain.privacy import ledger
from tests.support.sites.audit_logs import read_entries
from tests.support.sites.invitations import a_manifest, invite
from tests.support.sites.privacy_limits import privacy
from tests.support.sites.terminals import Terminal
from tests.support.tiers import for_release

pytestmark = [pytest.mark.processes, for_release]

SCRIPT = """\
import os, time
import torch
from fedtrain import rounds

model = torch.nn.Linear(4, 1)
x = torch.randn(600, 4, generator=torch.Generator().manual_seed(0))
data = torch.utils.data.TensorDataset(x, x.sum(1, keepdim=True))
loss = lambda model, record: torch.nn.functional.mse_loss(model(record[0]), record[1])
for rnd in rounds(model):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    rnd.train_privately(model, optimizer, data, loss=loss, patients=None)
    if os.environ.get("HANGS"):
        open(os.environ["HANGS"], "w").close()
        time.sleep(600)
    rnd.submit(samples=len(data))
"""
MANIFEST = """\
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {{name: study}}
spec:
  rounds: 2
  pods: Resident
  privacy: {{budget: {{epsilon: 3, delta: 0.00001}}}}
  trainer: {{image: none, command: [python, train.py]}}
  participants: [{{name: {name}, scratch: {{claimName: scratch}}}}]
"""


@pytest.fixture
def stack(tmp_path):
    (tmp_path / "scripts").mkdir()
    (tmp_path / "scripts" / "train.py").write_text(SCRIPT)
    with contextlib.ExitStack() as made:
        yield made


def coordinate(stack, folder: Path, *names: str) -> tuple[Terminal, dict[str, str]]:
    """Start a coordinator, and return each site's command."""
    folder.mkdir()
    file, (port,) = a_manifest(folder, MANIFEST.format(name=names[0])), free_ports(1)
    invited = invite(file, *names, f"--url=https://127.0.0.1:{port}")
    command = f"fedtrain run {file} --listen 127.0.0.1:{port} --out out"
    line = "fedtrain site run --scripts scripts --resident 1m --join {}"
    lines = {name: line.format(one.to_text()) for name, one in invited.items()}
    return stack.enter_context(Terminal(command, folder)), lines


def allow(monkeypatch, agent: Terminal, name: str, *flags: str) -> None:
    agent.shows("Allow? [y/N]")
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    assert main(["consent", f"study.{name}", *flags]) == 0


def read_total(root: Path) -> float:
    return ledger.read(Location(root).folder).epsilon(1e-5)


def test_two_studies_count_together_although_one_agent_is_killed(stack, tmp_path, monkeypatch):
    spring, lines = coordinate(stack, tmp_path / "spring", "lakeside")
    autumn, more = coordinate(stack, tmp_path / "autumn", "clinic")
    doomed = stack.enter_context(Terminal(f"env HANGS=stepped {lines['lakeside']}", tmp_path))
    other = stack.enter_context(Terminal(more["clinic"], tmp_path))
    doomed.shows("connected to the gateway")
    privacy("limit", 6)
    allow(monkeypatch, doomed, "lakeside")
    until((tmp_path / "scripts" / "stepped").exists, 120)
    allow(monkeypatch, other, "clinic")
    other.shows("it follows a task of lakeside")
    doomed.process.send_signal(signal.SIGKILL)
    assert autumn.ends() == 0, autumn.text
    clinic, lakeside = account.list_memberships(account.find_home())
    assert len(ledger.read(Location(lakeside, part="lakeside").folder).lines) == 1
    before = read_total(clinic)

    stack.enter_context(Terminal(f"fedtrain site run --out {lakeside}", tmp_path))  # as a service
    assert spring.ends() == 0, spring.text
    print(
        f"epsilon {before:.2f} with the killed round, and {read_total(clinic):.2f} of 6 at the end"
    )
    assert 3 < before < read_total(clinic) == read_total(lakeside) <= 6
    assert [entry["site"] for entry in read_entries(lakeside, "site joined")] == ["lakeside"]


def test_five_sites_spend_nothing_until_the_last_one_is_ready(stack, tmp_path, monkeypatch):
    names = ("north", "south", "east", "west", "coast")
    run, lines = coordinate(stack, tmp_path / "coordinator", *names)
    agents = {n: stack.enter_context(Terminal(f"{lines[n]} --out {n}", tmp_path)) for n in names}
    for name, agent in agents.items():
        agent.shows("connected to the gateway")
        privacy("limit", 1 if name == "coast" else 3, "--out", tmp_path / name)
    for name in names[:4]:
        allow(monkeypatch, agents[name], name, f"--out={tmp_path / name}")

    def wait_for(words: str) -> None:
        folder = RunDir(tmp_path / "coordinator" / "out")
        until(lambda: folder.read_training().status.message.endswith(words), 180)
        print(folder.read_training().status.message)
        ledgers = (ledger.read(Location(tmp_path / name).folder) for name in names)
        assert not any(part.updates for known in ledgers for part in known.site)

    wait_for("(4 of 5 participants); waiting for consent: coast")
    allow(monkeypatch, agents["coast"], "coast", f"--out={tmp_path / 'coast'}")
    wait_for("(4 of 5 participants); still checking or not ready: coast")
    privacy("limit", 3, "--out", tmp_path / "coast")
    assert run.ends(300) == 0, run.text
    totals = [read_total(tmp_path / name) for name in names]
    print("spent:", *(f"{total:.2f}" for total in totals))
    assert all(2.5 < total <= 3 for total in totals)
