"""A site that is restored to before a result or a withdrawal waits for its owner."""

import io
import shutil

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.cli.main import main
from fedoperator.protocol.offers import Progress
from fedoperator.runtime.gateway import site_status_file
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import actions
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.gateway.site_records import SiteRecords
from fedoperator.sites.records import account, restores
from fedoperator.sites.records.restores import Tokens
from tests.support.sites.agent import agent, over
from tests.support.sites.audit_logs import read_events
from tests.support.sites.offers import NOW
from tests.support.sites.owner_forms import OwnerPage
from tests.support.sites.owner_page import OwnedSite, site
from tests.support.sites.privacy_limits import offer

__all__ = ["agent", "site"]

pytestmark = pytest.mark.promise

LOST = "f" * 32


def exchange(tokens: Tokens, gateway: SiteRecords) -> bool:
    """One poll. Returns whether the site has noticed a restore."""
    gateway.record_tokens("north", " ".join(tokens.list_latest()))
    return tokens.compare(gateway.tokens.get("north"))


def test_a_snapshot_cannot_set_the_gateway_back_and_a_restored_gateway_raises_no_alarm(tmp_path):
    tokens, gateway = Tokens(tmp_path), SiteRecords()
    tokens.renew()
    assert not exchange(tokens, gateway)
    snapshot, old = (tmp_path / "tokens").read_text(), dict(gateway.tokens)
    for _ in range(2):
        tokens.renew()
    assert not exchange(tokens, gateway)
    newest = gateway.tokens["north"]
    gateway.tokens = dict(old)
    assert [exchange(tokens, gateway), exchange(tokens, gateway)] == [False, False]
    assert gateway.tokens["north"] == newest != old["north"]
    (tmp_path / "tokens").write_text(snapshot)
    assert exchange(tokens, gateway)


def test_the_token_that_the_gateway_has_is_never_forgotten(tmp_path, monkeypatch):
    monkeypatch.setattr(restores, "_KEPT_TOKENS", 3)
    tokens = Tokens(tmp_path)
    tokens.compare(LOST)
    for _ in range(5):
        tokens.renew()
    assert not tokens.compare(LOST)


@pytest.mark.parametrize(
    ("before", "now", "draws"),
    [
        (None, "ConsentMissing", False),
        ("", "ConsentMissing", True),
        (None, "ConsentRefused", True),
        ("ConsentRefused", "ConsentRefused", False),
        ("ConsentMissing", "", False),
    ],
)
def test_only_the_end_of_a_consent_draws_a_token_and_only_once(before, now, draws):
    reported = None if before is None else Progress(reason=before)
    assert actions._ends_consent(reported, Progress(reason=now)) == draws


def test_a_new_folder_has_lost_nothing_but_one_from_before_0_5_may_have(site, tmp_path):
    assert not Tokens(tmp_path).compare(LOST)
    site.allow(offer())
    assert Tokens(site.root).compare(LOST)


def test_only_the_owner_confirms_and_only_the_training_that_they_answer(site):
    site.allow(offer())
    Tokens(site.root).compare(LOST)
    eager = FileConsentStore(site.root / "consents", allow_all=True)
    assert eager.check(offer(), NOW).lacks_consent
    assert eager.check(offer(training="other"), NOW).lacks_consent
    page = OwnerPage(site.root)
    assert "restore from a backup" in page.read()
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


@pytest.mark.processes
@pytest.mark.parametrize("event", ["result", "withdrawal"])
def test_nothing_leaves_after_a_restore_until_the_owner_confirms(agent, monkeypatch, event):
    coordinator, backup = agent.coordinator, agent.home / "backup"

    def answer(*flags: str) -> None:
        monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
        assert main(["consent", "digits.north", f"--out={agent.out}", *flags]) == 0

    def read_token() -> str | None:
        status = site_status_file.read(RunDir(coordinator.out)).get("north")
        return status and status.token

    model, before = coordinator.model(), read_token()
    first = coordinator.offer("north", model)
    agent.start()
    until(lambda: "waiting for consent" in agent.said, 60)
    agent.stop()
    answer()
    assert read_token() == before, "a request and an answer draw no token"
    shutil.copytree(agent.out, backup, symlinks=True)
    if event == "withdrawal":
        answer("--refuse")
    agent.start()
    assert over(agent, first).state == ("Succeeded" if event == "result" else "Failed")
    until(lambda: read_token() != before, 60)
    agent.stop()
    shutil.rmtree(agent.out)
    backup.rename(agent.out)

    second = coordinator.offer("north", model, attempt=2)
    agent.start("--yes")
    until(lambda: "--yes does not answer" in agent.said, 60)
    assert restores.read_last(agent.out)
    assert {"restore noticed", "task", "result"} & set(read_events(agent.out)) == {
        "restore noticed"
    }
    answer()
    assert over(agent, second).state == "Succeeded"
