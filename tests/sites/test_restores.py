"""A site that is restored to before a result, a refusal or a withdrawal waits for its owner."""

import io
import re
import shutil
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import Coordinator, until
from fedoperator.cli.main import main
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.gateway import notice_files, site_status_file
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.gateway.folder_tokens import FolderTokens
from fedoperator.sites.gateway.site_records import SiteRecords
from fedoperator.sites.records import account
from fedoperator.sites.records.consent import shown_request
from fedoperator.sites.records.restores import Loss, Tokens
from tests.support.forking.gateway import fork_gateway
from tests.support.forking.programs import REAL
from tests.support.sites.agent import HURRIED, SCRIPT, Agent, is_over, over, reason
from tests.support.sites.audit_logs import read_events
from tests.support.sites.offers import NOW
from tests.support.sites.owner_forms import OwnerPage
from tests.support.sites.owner_page import NAME, OwnedSite, site
from tests.support.sites.privacy_limits import offer

__all__ = ["site"]

pytestmark = pytest.mark.promise

LOST = "f" * 32
NEXT_UID = "5f0c1d2e-0000-4000-8000-000000000000"
HOLD = "time.sleep(600 * os.path.exists(os.environ.get('HOLD', '')) + "


class Run:
    """The tokens of one `fedtrain run`, whose file is in `project`."""

    def __init__(self, project: Path) -> None:
        self.records, self.folders = SiteRecords(), FolderTokens(project / "gateway-tokens")

    def answer(self, tokens: Tokens, *sent: str) -> Loss | None:
        header = " ".join([tokens.identify(), *sent])
        self.records.record_tokens("north", header)
        self.folders.record("north", header)
        return tokens.compare(self.records.tokens["north"], self.folders.find("north", header))

    def connect(self, root: Path, results: int = 0) -> Loss | None:
        """Start an agent that sends some results, and return what it notices at its first poll."""
        root.mkdir(exist_ok=True)
        tokens = Tokens(root)
        loss = self.answer(tokens)
        for _ in range(results):
            tokens.renew()
        assert self.answer(tokens, *tokens.list_latest()) is None
        return loss


def test_a_snapshot_cannot_set_the_gateway_back_and_a_restored_gateway_raises_no_alarm(tmp_path):
    run, root = Run(tmp_path), tmp_path / "site"
    run.connect(root, results=1)
    snapshot, old = (root / "tokens").read_text(), dict(run.records.tokens)
    run.connect(root, results=2)
    newest, run.records.tokens = run.records.tokens["north"], dict(old)
    assert run.connect(root) is None
    assert run.records.tokens["north"] == newest != old["north"]
    (root / "tokens").write_text(snapshot)
    for later in (Run(tmp_path), run):
        tokens = Tokens(root)
        assert later.answer(tokens, *tokens.list_latest()) is Loss.RESTORED
        (root / "tokens").write_text(snapshot)


def test_an_old_run_raises_no_alarm_however_much_the_site_has_sent_since(tmp_path):
    old, root = Run(tmp_path), tmp_path / "site"
    old.connect(root, results=1)
    with (root / "tokens").open("a") as file:
        file.writelines(f"\n{number:032x}" for number in range(2000))
    assert Run(tmp_path).connect(root, results=1) is None
    assert old.connect(root) is None


def test_two_folders_with_one_name_can_take_part_in_the_runs_of_one_project(tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    runs = {first: Run(tmp_path), second: Run(tmp_path)}
    assert runs[first].connect(first, results=1) is None
    assert runs[second].connect(second, results=1) is Loss.OTHER_FOLDER
    for root in (first, second, first):
        assert runs[root].connect(root, results=1) is None
        assert Run(tmp_path).connect(root, results=1) is None


def test_a_copy_of_the_project_raises_no_alarm_in_either_place(tmp_path):
    project, copy, root = tmp_path / "project", tmp_path / "copy", tmp_path / "site"
    Run(project).connect(root, results=1)
    shutil.copytree(project, copy)
    for place in (project, copy, project, copy):
        assert Run(place).connect(root, results=20) is None


def test_the_token_in_a_released_run_counts_although_the_project_has_a_known_one(tmp_path):
    released, root = Run(tmp_path), tmp_path / "site"
    Run(tmp_path).connect(root, results=1)
    released.records.tokens["north"] = LOST
    assert released.connect(root) is Loss.RESTORED


def test_a_site_can_neither_fill_nor_leave_the_folder_of_tokens(tmp_path):
    folders = FolderTokens(tmp_path / "tokens")
    for name in ("../../out", "", *(f"{number:032x}" for number in range(50))):
        folders.record("north", f"folder={name} {LOST}")
    assert len([path for path in tmp_path.rglob("[!.]*") if path.is_file()]) == 32


def test_a_project_that_cannot_keep_tokens_warns_once_and_goes_on(tmp_path, caplog):
    (tmp_path / "gateway-tokens").write_text("not a folder")
    run = Run(tmp_path)
    assert [run.connect(tmp_path / "site", results=1) for _ in range(2)] == [None, None]
    assert len(caplog.records) == 1


def test_a_new_folder_has_lost_nothing_but_one_from_before_0_5_may_have(site, tmp_path):
    assert Tokens(tmp_path).compare(LOST) is Loss.OTHER_FOLDER
    site.allow(offer())
    assert Tokens(site.root).compare(LOST) is Loss.RESTORED


@pytest.mark.promise
def test_a_backup_from_before_folders_had_ids_is_noticed_in_a_later_training(site):
    (site.root / "tokens").write_text("a" * 32)
    site.allow(offer())
    site.consents.check(offer(), NOW)
    assert Tokens(site.root).compare(None, LOST) is Loss.RESTORED


def test_the_request_warns_of_a_lost_folder(site):
    Tokens(site.root).compare(None, LOST)
    consent = site.consents.check(offer(), NOW).consent
    assert list(shown_request.list_warnings(consent)) == [shown_request.OTHER_FOLDER_WARNING]


def expire(file: Path) -> None:
    file.write_text(re.sub(r"until: ('?)\d{4}", r"until: \g<1>2001", file.read_text()))


WAYS = {
    "command": lambda file: main(["consent", file.stem, f"--out={file.parents[1]}", "--refuse"]),
    "page": lambda file: OwnerPage(file.parents[1]).press("withdraw"),
    "deletion": Path.unlink,
    "invalid file": lambda file: file.write_text("no"),
    "earlier expiry": expire,
}
"""How an owner can end the consent in a file."""


@pytest.mark.parametrize("way", WAYS)
def test_each_way_to_withdraw_draws_one_token_and_a_consent_draws_none(site, way):
    site.allow(offer())
    assert not Tokens(site.root).list_latest()
    WAYS[way](site.root / "consents" / f"{NAME}.yaml")
    for _ in range(2):
        site.agent.restart()
        site.agent.poll()
    assert len(Tokens(site.root).list_latest()) == 1


def test_only_the_owner_confirms_and_only_the_training_that_they_answer(site):
    site.allow(offer())
    Tokens(site.root).compare(LOST)
    eager = FileConsentStore(site.root / "consents", allow_all=True)
    assert eager.check(offer(), NOW).lacks_consent
    assert eager.check(offer(training="other"), NOW).lacks_consent
    page = OwnerPage(site.root)
    assert "restore from a backup" in page.read()
    assert "opens no more in the trainings that were under way" in page.read()
    page.press("allow")
    assert not eager.check(offer(), NOW).blockers
    assert eager.check(offer(training="other"), NOW).lacks_consent
    assert eager.check(offer(uid="5f0c1d2e-0000"), NOW).lacks_consent


def test_a_restore_that_one_membership_notices_holds_the_others():
    first, second = (OwnedSite(account.create_membership(n, "https://a.example")) for n in "ab")
    first.allow(offer())
    second.allow(offer())
    Tokens(first.root).compare(LOST)
    assert second.consents.check(offer(), NOW).lacks_consent


class Study:
    """An agent that has been asked about a training, and the backups of its folder."""

    def __init__(self, agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
        self.agent, self.gateway, self._monkeypatch = agent, agent.coordinator, monkeypatch
        self.file, self._backup = agent.out / "consents/digits.north.yaml", agent.home / "backup"
        self._model, self._attempt = self.gateway.model(), 0
        self.hold = agent.home / "hold"
        (agent.home / "scripts/train.py").write_text(SCRIPT.replace("time.sleep(", HOLD))
        self.first = self.offer()
        # A backup is taken while the agent is paused, and SIGSTOP does not reach a forked agent.
        agent.start(HOLD=str(self.hold), **REAL)
        until(lambda: reason(agent, self.first) == "ConsentMissing", 60)

    def offer(self) -> Offer:
        self._attempt += 1
        return self.gateway.offer("north", self._model, attempt=self._attempt)

    def allow(self, name: str = "digits.north") -> None:
        self._monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
        assert main(["consent", name, f"--out={self.agent.out}"]) == 0

    def back_up(self, *, with_consent: bool = True) -> None:
        with self.agent.pause():
            if with_consent:
                self.allow()
            shutil.copytree(self.agent.out, self._backup, symlinks=True)

    def restore(self) -> None:
        self.agent.close()
        shutil.rmtree(self.agent.out)
        shutil.copytree(self._backup, self.agent.out, symlinks=True)

    def read_token(self) -> str | None:
        status = site_status_file.read(RunDir(self.gateway.out)).get("north")
        return status and status.token

    def assert_waits(self, gateway: Coordinator, work: Offer) -> None:
        """Start the agent, which would answer by itself if it noticed nothing."""
        self.agent.coordinator = gateway
        self.agent.start("--yes")
        until(lambda: reason(self.agent, work) == "ConsentMissing" or is_over(self.agent, work), 60)
        events = {"restore noticed", "task", "result"} & set(read_events(self.agent.out))
        assert events == {"restore noticed"}


def refuse(study: Study) -> None:
    study.back_up(with_consent=False)
    WAYS["command"](study.file)
    assert over(study.agent, study.first).reason == "ConsentRefused"


def send_result(study: Study) -> None:
    study.back_up()
    assert over(study.agent, study.first).state == "Succeeded"


def withdraw_while_busy(study: Study) -> None:
    study.hold.touch()
    study.back_up()
    until(lambda: study.agent.processes, 60)
    WAYS["page"](study.file)
    assert over(study.agent, study.first).state == "Failed"


def become_idle(study: Study) -> None:
    """Only a withdrawal can then draw a token, because the site never has a result."""
    study.hold.touch()
    study.back_up()
    until(lambda: study.agent.processes, 60)
    study.gateway.withdraw(study.first)
    until(lambda: not study.agent.processes, 60)
    assert study.read_token() is None


def withdraw_while_idle(study: Study) -> None:
    become_idle(study)
    WAYS["command"](study.file)


def withdraw_while_stopped(study: Study) -> None:
    become_idle(study)
    study.agent.stop()
    WAYS["deletion"](study.file)
    study.agent.start()
    until(study.read_token, 60)


@pytest.mark.processes
@pytest.mark.parametrize(
    "event", [refuse, send_result, withdraw_while_busy, withdraw_while_idle, withdraw_while_stopped]
)
def test_nothing_leaves_after_a_restore_in_the_same_or_the_next_training(
    tmp_path, monkeypatch, event
):
    tokens = tmp_path / "gateway-tokens"
    with (
        fork_gateway(tmp_path / "same", tokens=tokens) as same,
        fork_gateway(tmp_path / "next", tokens=tokens, training="next", uid=NEXT_UID) as later,
    ):
        agent = Agent(same, tmp_path / "site", program=(*HURRIED, "fedoperator.cli"))
        try:
            later.keys |= same.keys
            later.know()
            study = Study(agent, monkeypatch)
            event(study)
            agent.stop()

            study.restore()
            if same.home(study.first).exists():
                same.withdraw(study.first)
            study.assert_waits(same, study.offer())
            agent.stop(signal.SIGKILL)

            study.restore()
            study.assert_waits(later, work := later.offer("north", later.model()))
            if event is send_result:
                study.allow("next.north")
                assert over(agent, work).state == "Succeeded"
        finally:
            agent.close()


@pytest.mark.processes
def test_a_restored_key_holder_tells_the_gateway_without_a_task_or_an_answer(tmp_path, monkeypatch):
    with fork_gateway(tmp_path / "out") as gateway:
        agent = Agent(gateway, tmp_path / "site", program=(*HURRIED, "fedoperator.cli"))
        folder = RunDir(gateway.out)

        def is_restored() -> bool:
            status = site_status_file.read(folder)["north"]
            return any(training.is_restored for training in status.trainings)

        try:
            gateway.announce("north")
            sealed = replace(notice_files.read_announcement(folder), key_holders=["north", "south"])
            notice_files.write_announcement(folder, sealed)
            refuse(study := Study(agent, monkeypatch))
            until(study.read_token, 60)
            assert not is_restored()
            agent.stop()
            study.restore()
            agent.start()
            until(is_restored, 60)
            assert "invite --replace" in agent.said
        finally:
            agent.close()
