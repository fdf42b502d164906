"""The memberships of one account share a privacy limit, and nothing else."""

import errno
import io
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from fedoperator.cli.main import main
from fedoperator.common.errors import FieldError, UsageError
from fedoperator.runtime import processes
from fedoperator.sites.agent import joining, privacy_ledgers, run_local
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.agent.terminal import Terminal
from fedoperator.sites.records import account
from fedoperator.sites.records.consent import yaml_file
from fedoperator.sites.records.consent.blockers import Reason
from fedoperator.sites.records.ledger.location import Location
from fedtrain.errors import DataError
from fedtrain.privacy import ledger
from tests.support.failing_disk import fail_to_inspect
from tests.support.sites.audit_logs import read_entries
from tests.support.sites.offers import NOW
from tests.support.sites.owner_forms import OwnerPage
from tests.support.sites.owner_page import NAME, UID, OwnedSite
from tests.support.sites.privacy_limits import BUDGET, offer, privacy

pytestmark = pytest.mark.promise

WHOLE = BUDGET | {"rounds": 1}
"""A budget that one round uses up."""


@pytest.fixture
def sites() -> list[OwnedSite]:
    """Two studies. Their coordinators use the same name and uid for their trainings."""
    places = ("lakeside", "https://spring.example"), ("lakeside-clinic", "https://autumn.example")
    return [OwnedSite(account.create_membership(*place)) for place in places]


def list_reasons(site: OwnedSite, **changes: object) -> list[str]:
    found = privacy_ledgers.check_start(site.folder, offer(**changes), site.given)
    return [blocker.reason for blocker in found]


def spend(site: OwnedSite, **changes: object) -> None:
    site.send(site.train(site.start(**{"budget": WHOLE, **changes})))


def test_both_studies_count_towards_one_limit_although_their_trainings_look_alike(sites):
    privacy("limit", 4)
    spend(sites[0])
    alone = sites[0].known.epsilon(1e-5)
    spend(sites[1])
    assert alone < sites[0].known.epsilon(1e-5) == sites[1].known.epsilon(1e-5) <= 4
    privacy("limit", 3.6)  # it leaves room after one of these trainings, but not after both
    for site in sites:
        with pytest.raises(DataError, match=r"limit of epsilon 3\.6"):
            site.train(site.start(budget=WHOLE, uid="0" * 8))
        site.end_tasks()
    assert [len(read_entries(site.root, "limit set")) for site in sites] == [2, 2]


def test_a_limit_holds_for_a_study_that_is_joined_later_and_also_in_a_named_ledger():
    first = OwnedSite(account.create_membership("north", "https://spring.example"))
    privacy("limit", 3, "--folder", first.root / "ledgers" / "children")
    later = OwnedSite(account.create_membership("south", "https://autumn.example"))
    assert list_reasons(later, budget=BUDGET) == [Reason.LIMIT_NEEDED]
    privacy("limit", 3)
    assert (list_reasons(later), list_reasons(later, budget=BUDGET)) == ([Reason.NO_BUDGET], [])


def test_without_a_limit_an_equal_uid_does_not_pass_for_the_first_training(sites):
    spend(sites[0])
    with pytest.raises(DataError, match="limit of epsilon 3"):
        sites[1].train(sites[1].start(budget=WHOLE))


@pytest.mark.parametrize("number", [errno.EACCES, errno.EIO, errno.ESTALE])
def test_a_study_that_cannot_be_inspected_stays_within_the_limit(sites, monkeypatch, number):
    privacy("limit", 4)
    fail_to_inspect(monkeypatch, sites[0].root / "membership", number)
    with pytest.raises(OSError, match="membership"):
        ledger.read(Location(sites[0].root).folder)
    with pytest.raises(OSError, match="membership"):
        account.list_sharing(sites[1].root)


def test_a_closed_folder_beside_the_studies_is_ignored(sites, monkeypatch):
    closed = account.find_home() / "lost+found"
    closed.mkdir()
    fail_to_inspect(monkeypatch, closed / "membership", errno.EACCES)
    assert account.list_sharing(sites[0].root) == [site.root for site in sites]


def test_an_exemption_belongs_to_one_membership(sites):
    privacy("limit", 3)
    privacy("allow", UID, "--out", sites[0].root)
    assert [list_reasons(site) for site in sites] == [[], [Reason.NO_BUDGET]]


def test_a_script_cannot_set_the_limit_of_the_other_study(sites):
    privacy("limit", 8)
    ledger.set_limit(sites[0].copy(sites[0].start()), 0.001, 1e-5)
    sites[0].end_tasks()
    assert [site.known.limit.epsilon for site in sites] == [0.001, 8]


def test_a_copy_has_the_other_studys_spending_but_none_of_its_names(sites):
    privacy("limit", 8)
    sites[0].train(sites[0].start(training="secret-study"))
    sites[0].end_tasks()
    copy = sites[1].copy(sites[1].start(uid="0" * 8))
    assert ledger.read(copy).epsilon(1e-5) == sites[0].known.epsilon(1e-5) > 0
    assert ledger.read(copy).limit.epsilon == 8
    files = [path for path in copy.parent.rglob("*") if path.is_file()]
    text = " ".join(f"{path.relative_to(copy.parent)} {path.read_text()}" for path in files)
    assert [word for word in ("secret-study", UID, sites[0].root.name) if word in text] == []


def test_private_tasks_take_turns_and_the_one_that_has_waited_goes_next(sites):
    privacy("limit", 8)
    first, second = sites
    with first.folder.lock(), second.folder.lock():
        first.train(first.start())
        waiting = second.copies.hand_out(offer(budget=BUDGET, round=1), second.given)
        assert (waiting.reason, first.root.name in waiting.message) == ("Queued", True)
        first.end_tasks()
        assert first.copies.hand_out(offer(budget=BUDGET, round=2), first.given).reason == "Queued"
        assert ledger.read(second.copy(second.start())).epsilon(1e-5) > 0


def test_the_copy_of_a_killed_agent_is_charged_first_and_only_once(sites):
    privacy("limit", 3)
    dead, alive = sites
    dead.train(dead.start(budget=WHOLE))
    marked = os.environ | {processes.MARKER_ENV: f"{dead.folder.children}/task"}
    command = [sys.executable, "-c", "print(flush=True); input()"]
    with subprocess.Popen(command, stdin=-1, stdout=-1, env=marked) as orphan:
        orphan.stdout.readline()  # Until it has started, /proc may not show its mark.
        work = alive.start(budget=WHOLE)
        assert orphan.wait(30) < 0
    with pytest.raises(DataError, match="limit of epsilon 3"):
        alive.train(work)
    dead.restart()
    assert len(dead.lines) == 1


def test_each_log_checks_the_shared_ledger(sites, capsys):
    privacy("limit", 8)
    spend(sites[0])
    shutil.rmtree(Location(sites[0].root).folder)
    assert [list_reasons(site, budget=BUDGET) for site in sites] == [[Reason.LEDGER_INCOMPLETE]] * 2
    words = f"--participant hospital-a --name digits --epsilon 3 --delta 1e-5 {UID}"
    privacy("charge", *words.split(), "--folder", Location(sites[0].root).folder)
    assert list_reasons(sites[1], budget=BUDGET) == []
    assert sites[1].known.epsilon(1e-5) == pytest.approx(3, abs=0.01)


@pytest.mark.parametrize("place", ["elsewhere/same", "beside"])
def test_a_membership_that_has_left_its_ledger_does_not_start(sites, tmp_path, place):
    root = sites[0].root
    target = root.with_name("renamed") if place == "beside" else tmp_path / root.name
    account.check_place(root)
    with pytest.raises(UsageError, match="cannot be moved"):
        account.check_place(shutil.move(root, target))


def test_commands_find_the_membership_by_its_request_or_list_the_choices(sites, capsys):
    sites[1].consents.check(offer(), NOW)
    assert main(["consent", NAME, "--refuse"]) == 0
    assert sites[1].consents.read(NAME).is_refused
    capsys.readouterr()
    assert main(["describe", NAME, "-o", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["consents"][0]["spec"]["refuse"] == UID
    assert main(["site", "log"]) == 1
    assert capsys.readouterr().err.count("--out ") == 2


@pytest.fixture
def unprotected(tmp_path) -> OwnedSite:
    """A new --out, whose request is for data that another --out has protected in the past."""
    (tmp_path / "records" / "2024").mkdir(parents=True)
    first, second = OwnedSite(tmp_path / "lakeside"), OwnedSite(tmp_path / "clinic")
    for site in first, second:
        account.register(site.root)
        site.consents.check(offer(), NOW)
    first.command("limit", 3)
    OwnerPage(first.root).press("allow", data=tmp_path / "records")
    first.agent.poll()
    (first.root / "consents" / f"{NAME}.yaml").unlink()
    return second


@pytest.mark.parametrize(
    ("typed", "allows"), [("y\n", False), ("y\ny\n", False), ("y\nseparate\n", True)]
)
def test_data_that_another_folder_protects_needs_an_explicit_answer(
    unprotected, tmp_path, monkeypatch, capsys, typed, allows
):
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    main(["consent", NAME, f"--out={unprotected.root}", f"--data={tmp_path}/records/2024"])
    said = " ".join(capsys.readouterr().out.replace("\\\n" + " " * 14, "").split())
    assert f"{tmp_path}/lakeside has a privacy limit of epsilon 3" in said
    assert (unprotected.consents.read(NAME).spec.allow is not None) == allows


def test_neither_yes_nor_a_plain_click_gives_that_answer(unprotected, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("DATA", str(tmp_path / "records"))
        eager = FileConsentStore(unprotected.root / "consents", allow_all=True)
        assert eager.check(offer(), NOW).lacks_consent
    unprotected.consents.check(offer(), NOW)
    page = OwnerPage(unprotected.root)
    with pytest.raises(FieldError, match="lakeside has a privacy limit"):
        page.press("allow", data=tmp_path / "records")
    (box,) = (name for name in page.find_form("allow") if name.startswith("separate-"))
    assert "is allowed" in page.press("allow", **{box: "on"})


def test_a_site_remembers_a_gateway_that_has_moved_and_lists_it_with_its_trainings(sites, capsys):
    def start(root: Path, url: str | None = None) -> str | None:
        options = run_local.SiteOptions(url=url, name=None, scripts=None, out=root)
        return run_local._join(options, joining.KeyFolder(root), Terminal(root)).url

    for site, url in zip(sites, ("https://spring.example", "https://autumn.example"), strict=True):
        joined = joining.Membership(
            url=url, name="lakeside", invitation="0", has_ca=False, needs_roster=False
        )
        (site.root / "joined.json").write_text(json.dumps(joined.to_document()))
        site.consents.coordinator = Coordinator(url)
        site.allow(offer(training=url[8:14]))
    moved = sites[0].root
    assert start(moved) == "https://spring.example"
    assert start(moved, "https://moved.example") == start(moved) == "https://moved.example"
    capsys.readouterr()
    assert main(["site", "run"]) == 1
    said = capsys.readouterr().err
    assert f"{moved}  # https://moved.example: spring" in said
    assert f"{sites[1].root}  # https://autumn.example: autumn" in said


def test_a_withdrawal_that_cannot_be_saved_says_which_file_to_delete(sites, monkeypatch, capsys):
    def fail(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    sites[0].allow(offer())
    monkeypatch.setattr(yaml_file, "replace_file", fail)
    assert main(["consent", NAME, "--refuse"]) == 1
    said = capsys.readouterr().err
    assert "still stands" in said
    assert f"delete {sites[0].root}/consents/{NAME}.yaml" in said
