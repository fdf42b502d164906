"""How the files of a ledger are found, read, locked and written."""

import os
import stat
from dataclasses import replace

import pytest

from fedtrain.common import locks
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import LedgerError, files
from tests.support.privacy.ledger_entries import (
    COUNT,
    LINE,
    UNBOUNDED,
    UPDATE,
    a_ledger,
    a_limit,
)
from tests.support.share_imitation import hide_names

pytestmark = pytest.mark.promise

COMPLETE = b'{\n "version": 1,\n "lines": []\n}\n'


@pytest.fixture
def tree(tmp_path):
    """A site with links that lead into it, out of it and nowhere."""
    ledger.mark_site(tmp_path / "site")
    for name in ("site/north/privacy", "site/unused", "disk/privacy"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "site/notes.txt").touch()
    for link, target in {
        "shortcut": "site/north",
        "site/alias": "site/north",
        "site/south": "disk",
        "site/broken": "missing",
        "site/loop": "site/loop",
    }.items():
        (tmp_path / link).symlink_to(tmp_path / target)
    return tmp_path


@pytest.mark.parametrize(
    ("folder", "site"),
    [
        ("site", "site"),
        ("site/new", "site"),
        ("site/south", "site"),
        ("shortcut", "site"),
        ("heart.member/north", "heart.member"),
        ("site/north/deeper", None),
        ("disk", None),
    ],
)
def test_a_folder_belongs_to_the_site_that_it_is_in_or_points_into(tree, folder, site):
    assert ledger.find_site(tree / folder) == (site and tree / site)


def test_a_site_lists_each_ledger_once_and_prefers_its_real_name(tree):
    assert [path.name for path in ledger.list_site(tree / "site")] == ["site", "north", "south"]


@pytest.mark.parametrize(
    ("parent", "names"),
    [
        ("site", ["alias", "north", "privacy", "south", "unused"]),
        ("missing", []),
        ("site/notes.txt", []),
    ],
)
def test_only_folders_are_listed(tree, parent, names):
    assert [path.name for path in files.list_folders(tree / parent)] == names


def test_a_folder_that_cannot_be_inspected_does_not_pass_for_missing(tmp_path):
    with pytest.raises(OSError, match="too long"):
        files.list_folders(tmp_path / ("x" * 300))


@pytest.mark.parametrize("create", [os.mkfifo, os.mkdir])
def test_anything_but_a_regular_file_is_a_damaged_ledger(tmp_path, create):
    (tmp_path / "privacy").mkdir()
    create(tmp_path / "privacy/ledger.json")
    with pytest.raises(LedgerError, match=r"ledger\.json is damaged: it is not a regular file"):
        ledger.read(tmp_path)


def test_a_file_over_32_mib_is_not_read(tmp_path):
    files.write_beside(tmp_path / "privacy", "ledger.json", b"")
    os.truncate(tmp_path / "privacy/ledger.json", 32 * 2**20 + 1)
    with pytest.raises(LedgerError, match=f"at most {32 * 2**20} bytes"):
        ledger.read_files(tmp_path)


def test_a_full_ledger_refuses_more_and_stays_readable(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "SIZE_LIMIT", len(COMPLETE))
    files.write_document(tmp_path, "ledger.json", {"lines": []})
    with pytest.raises(OSError, match=r"the ledger is full: .*privacy/ledger\.json"):
        files.write_document(tmp_path, "ledger.json", {"lines": [1]})
    assert ledger.read_files(tmp_path) == {"ledger.json": COMPLETE}


@pytest.mark.parametrize("content", [b"7", b"[]", b'{"lines": []}'])
@pytest.mark.parametrize("name", ["ids.json", "counts.json"])
def test_a_file_needs_a_version(tmp_path, name, content):
    with pytest.raises(LedgerError, match=f"{name} is damaged: it has no version 1"):
        ledger.parse(tmp_path, {name: content})


@pytest.mark.parametrize(
    ("stored", "content"),
    [
        ({".ledger.json.new": COMPLETE}, COMPLETE),
        ({".ledger.json.new": COMPLETE[:-1]}, None),
        ({".ledger.json.new": b""}, None),
        ({".ledger.json.new": COMPLETE, "ledger.json": b"old"}, b"old"),
    ],
)
def test_a_successor_counts_only_if_it_is_complete_and_its_file_is_gone(tmp_path, stored, content):
    (tmp_path / "privacy").mkdir()
    for name in stored:
        (tmp_path / "privacy" / name).write_bytes(stored[name])
    assert ledger.read_files(tmp_path).get("ledger.json") == content
    with files.locked(tmp_path):
        assert ledger.read_files(tmp_path).get("ledger.json") == content


@pytest.mark.parametrize(
    ("before", "after"), [("ledger.json", ".ledger.json.new"), (".ledger.json.new", "ledger.json")]
)
def test_a_reader_finds_a_file_that_another_node_is_just_replacing(
    tmp_path, monkeypatch, before, after
):
    place = tmp_path / "privacy"
    files.write_beside(place, before, COMPLETE)

    def read_too_late(_, name):
        if name == before and os.path.lexists(place / before):
            os.rename(place / before, place / after)
            hide_names(monkeypatch, place / after)
        return (place / name).read_bytes() if os.path.lexists(place / name) else None

    assert ledger.read_files(tmp_path, read_too_late) == {"ledger.json": COMPLETE}


@pytest.mark.parametrize(
    ("folder", "held"),
    [
        ("claim", ["claim"]),
        ("site/north", ["site", "site/north"]),
        ("all/heart.member/north", ["all", "all/heart.member", "all/heart.member/north"]),
    ],
)
def test_a_writer_locks_its_account_its_site_and_its_folder(tmp_path, folder, held):
    def list_held():
        for path in tmp_path.rglob("privacy/lock"):
            with locks.hold_lock(path, waits=False) as is_free:
                if not is_free:
                    yield str(path.parents[1].relative_to(tmp_path))

    ledger.mark_site(tmp_path / "site")
    with files.locked(tmp_path / folder):
        assert sorted(list_held()) == held
    assert sorted(list_held()) == []


def test_a_lock_that_cannot_be_opened_is_named_with_its_folder(tmp_path):
    (tmp_path / "privacy/lock").mkdir(parents=True)
    with pytest.raises(IsADirectoryError) as raised:
        ledger.record(tmp_path, LINE)
    assert raised.value.filename == str(tmp_path / "privacy/lock")


def test_the_pods_of_a_group_can_write_each_others_files(tmp_path):
    ledger.record(tmp_path, LINE)
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.glob("privacy/*")} == {0o660}


def test_other_users_get_no_access_where_modes_cannot_be_changed(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(os, "fchmod", refuse)
    ledger.record(tmp_path, LINE)
    assert {path.stat().st_mode & stat.S_IRWXO for path in tmp_path.glob("privacy/*")} == {0}


def test_a_hard_link_in_place_of_the_lock_keeps_its_mode(tmp_path):
    (tmp_path / "privacy").mkdir()
    (tmp_path / "log").touch(mode=0o600)
    (tmp_path / "privacy/lock").hardlink_to(tmp_path / "log")
    ledger.record(tmp_path, LINE)
    assert stat.S_IMODE((tmp_path / "log").stat().st_mode) == 0o600


@pytest.mark.parametrize(
    ("write", "flushed"),
    [
        pytest.param(ledger.mark_site, ["privacy/site", "privacy"], id="mark_site"),
        pytest.param(
            lambda new: ledger.set_limit(new, 8, 1e-5),
            ["privacy/limit.json", "privacy", "."],
            id="set_limit",
        ),
        pytest.param(
            lambda new: files.write_beside(new, "roster", b"{}"), ["roster", "."], id="write_beside"
        ),
        pytest.param(
            lambda new: ledger.copy_site(new.with_name("site"), new),
            ["north/privacy/limit.json", "north/privacy", "north", ".", ".."],
            id="copy_site",
        ),
    ],
)
def test_a_write_flushes_its_finished_files_and_folders(tmp_path, monkeypatch, write, flushed):
    def describe(file):
        status = os.stat(file)
        is_folder = stat.S_ISDIR(status.st_mode)
        return status.st_ino, sorted(os.listdir(file)) if is_folder else status.st_size

    ledger.set_limit(tmp_path / "site/north", 8, 1e-5)
    on_disk = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: on_disk.append(describe(descriptor)))
    write(tmp_path / "new")
    assert [name for name in flushed if describe(tmp_path / "new" / name) not in on_disk] == []


def test_a_ledger_leaves_no_file_open(tmp_path):
    before = set(os.listdir("/dev/fd"))
    ledger.record(tmp_path, LINE)
    files.write_beside(tmp_path, "roster", b"{}")
    (tmp_path / "privacy/limit.json").mkdir()
    with pytest.raises(LedgerError):
        ledger.read(tmp_path)
    assert set(os.listdir("/dev/fd")) <= before


@pytest.mark.parametrize("limit", [a_limit(8), None])
def test_an_update_without_anything_new_replaces_no_file(tmp_path, limit):
    def list_inodes():
        return {path.name: path.stat().st_ino for path in tmp_path.glob("privacy/*")}

    ledger.update(tmp_path, lambda _: a_ledger(COUNT, LINE, UPDATE, UNBOUNDED, a_limit(8)))
    before = list_inodes()
    ledger.update(tmp_path, lambda known: replace(known, own_limit=limit))
    assert list_inodes() == before
