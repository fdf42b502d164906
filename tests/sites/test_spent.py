"""No command or page shows less than a site has spent."""

import errno
import io
import shutil
import subprocess
import sys
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.cli.main import main
from fedoperator.client.volumes import download
from fedoperator.owner.state import reader
from fedoperator.sites.agent.ledger import resident_folders
from fedoperator.sites.records import account
from fedoperator.sites.records.ledger import overview, spending, spent
from fedoperator.sites.records.ledger.location import Location
from fedtrain.privacy import ledger
from fedtrain.privacy.step_meter import StepMeter
from tests.support.failing_disk import fail_to_list
from tests.support.privacy.ledger_entries import LINE
from tests.support.sites.audit_logs import read_entries
from tests.support.sites.owner_page import UID, OwnedSite, site
from tests.support.sites.privacy_limits import privacy

__all__ = ["site"]  # a fixture

pytestmark = pytest.mark.promise


@pytest.fixture
def run(capsys):
    def run_privacy(*words: object, code: int = 0) -> str:
        capsys.readouterr()
        assert main(["privacy", *map(str, words)]) == code
        return "".join(capsys.readouterr())

    return run_privacy


@pytest.fixture
def studies() -> list[OwnedSite]:
    found = [OwnedSite(account.create_membership(name, "https://a.example")) for name in "ab"]
    privacy("limit", 8)
    return found


def take_steps(site: OwnedSite, *, is_resident: bool = False, **changes: object) -> str:
    """Leave a task in the middle of its round, and return the total that the task has seen."""
    work = site.start(**changes)
    with site.inside(work) as budget:
        StepMeter(budget, budget.plan(2000, 64, 1), lambda act: act()).charge(15)
    total = ledger.format_epsilon(ledger.read(site.copy(work)).epsilon(1e-5))
    if is_resident:
        name = resident_folders.choose_name(site.root, work.id)
        resident_folders.refill(site.root, name, work.id)
    return total


def copy_claim(root: Path, out: Path) -> Path:
    """Copy an agent's folder as the page of a site on a cluster does."""
    _, *arguments = download.build_command(str(root), reader._FOLDERS)
    packed = subprocess.run([sys.executable, *arguments], check=True, capture_output=True)
    with tarfile.open(fileobj=io.BytesIO(packed.stdout), mode="r|") as archive:
        download.extract(archive, reader._FOLDERS, out)
    return out


@pytest.mark.parametrize(("number", "is_resident"), [(1, False), (2, True)])
def test_every_view_has_the_steps_of_an_open_task(site, run, tmp_path, number, is_resident):
    site.command("limit", 8)
    if number > 1:
        site.send(site.train(site.start()))
    total = take_steps(site, round=number, is_resident=is_resident)
    for stage in ("open", "settled"):
        for view in (
            run("show", "--out", site.root),
            run("limit", 8, "--out", site.root),
            site.read(),
            overview.describe(site.folder)["default"],
            spending.describe(site.root, "north", UID, None),
            spent.read_all(copy_claim(site.root, tmp_path / stage))["default"].summary(),
        ):
            assert f"epsilon {total} " in view
        site.restart()


def test_the_open_task_of_another_study_counts_once(studies, run):
    for study in studies:
        study.send(study.train(study.start()))
    total = take_steps(studies[1], round=2)
    for study in studies:
        assert f"epsilon {total} of 8" in run("show", "--out", study.root)
    studies[0].start(round=2)  # it charges the stopped study's task, whose copy stays open
    assert f"epsilon {total} of 8" in run("show")


def test_every_folder_of_an_account_shows_its_total(studies, run, tmp_path):
    total, home = take_steps(studies[1]), account.find_home()
    shared = home / "privacy-ledgers/default"
    (tmp_path / "link").symlink_to(home)
    own = studies[0].root, studies[0].root / "scratch", Location(studies[0].root).folder
    for folder in (home, shared.parent, shared, shared / "privacy", tmp_path / "link", *own):
        assert f"epsilon {total} of 8" in run("show", folder)
    studies[1].restart()
    assert f"epsilon {total} of 8" in run("show", shutil.copytree(shared, tmp_path / "backup"))
    assert "several coordinators" in run("allow", UID, "--folder", home, code=1)


def test_a_ledger_is_known_by_its_name(studies, run):
    assert "no privacy ledger named children" in run("show", "--ledger=children", code=1)
    run("limit", 4, "--ledger=children")
    assert all(read_entries(one.root, "limit set")[-1]["ledger"] == "children" for one in studies)
    studies[1].given = studies[1].given.replace(ledger="children")
    total, folder = take_steps(studies[1]), account.find_home() / "privacy-ledgers/children"
    assert f"epsilon {total} of 4" in run("show", "--ledger=children") == run("show", folder)
    assert "epsilon 0.00 of 8" in run("show")
    assert "--ledger children" in run("show")
    assert "omit --ledger" in run("show", folder, "--ledger=adults", code=1)


@pytest.mark.parametrize("lost", ["privacy-ledgers", "privacy-ledgers/default"])
def test_a_missing_ledger_is_not_an_empty_one(site, run, lost):
    take_steps(site)
    site.restart()
    shutil.rmtree(site.root / lost)
    assert "no ledger" in overview.describe(site.folder)["default"]
    assert "no privacy ledger" in site.read()
    assert "no privacy ledger" in run("show", site.root)
    assert '"missing": true' in run("show", site.root, "-o", "json")
    assert "no privacy ledger" in run("show", site.root / "sent", code=1)


def test_the_page_of_a_new_membership_has_a_ledger_and_notices_its_loss():
    site = OwnedSite(account.create_membership("north", "https://a.example"))
    assert spent.read_all(site.root)["default"].is_new
    privacy("limit", 5)
    shutil.rmtree(Location(site.root).shared_folder)
    assert "lacks your limit of epsilon 5" in site.read()


def test_a_damaged_copy_gives_no_total_but_the_limit_can_be_lowered(site, run):
    work = site.train(site.start())
    (site.copy(work) / "privacy/ledger.json").write_text("{")
    assert "unknown" in run("show", site.root, code=1)
    assert "is saved" in run("limit", 1, "--folder", site.root, code=1)
    assert site.known.limit.epsilon == 1


def test_a_folder_that_cannot_be_listed_gives_no_total(studies, run, monkeypatch):
    take_steps(studies[1])
    own, other = (Location(study.root) for study in studies)
    in_ledger = own.shared_folder.parent, own.shared_folder, own.folder
    for folder in (*in_ledger, account.find_home(), other.root, other.root / "ledger-copies"):
        with monkeypatch.context() as patch:
            fail_to_list(patch, folder, errno.EACCES)
            assert "Permission denied" in run("show", code=1)
            assert "cannot be read" in overview.describe(studies[0].folder)["default"]
            assert "ledger cannot be read" in studies[0].read()


@pytest.mark.parametrize("hidden", ["", "a.member", "b.member"])
def test_nothing_is_spent_while_a_folder_cannot_be_listed(tmp_path, monkeypatch, hidden):
    ledger.record(tmp_path / "a.member/north", LINE)
    fail_to_list(monkeypatch, tmp_path / hidden, errno.EACCES)
    with pytest.raises(PermissionError):
        ledger.record(tmp_path / "b.member/north", replace(LINE, uid="other"))


def test_a_ledger_that_was_copied_from_smb_during_a_rename_counts(site, run, tmp_path):
    total = take_steps(site)
    site.restart()
    (path,) = site.root.glob("privacy-ledgers/**/ledger.json")
    path.rename(path.with_name(".ledger.json.new"))
    assert f"epsilon {total} " in run("show", site.root)
    copied = spent.read_all(copy_claim(site.root, tmp_path / "copy"))["default"]
    assert f"epsilon {total} " in copied.summary()
    site.send(site.train(site.start(round=2)))
    assert len(site.lines) == 2
