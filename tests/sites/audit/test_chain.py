"""The audit log's chain shows every change of a line, but does not mistake a crash for one."""

import os
import resource
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from fedoperator.sites.records.audit import log, verify
from tests.support.sites.audit_logs import Site, read_events, site_log
from tests.support.sites.offers import NOW, an_offer

pytestmark = pytest.mark.promise


@pytest.fixture
def site(tmp_path: Path) -> Site:
    """A site with a consent and three results in its log."""
    made = Site(tmp_path)
    made.consents.check(an_offer(), NOW)
    made.consents.allow(an_offer())
    made.poll()
    for number in (1, 2, 3):
        log.append(tmp_path, "result", {"round": number})
    made.poll()
    return made


def find_problems(root: Path) -> list[str]:
    return verify.verify(log.read_lines(root), {"head": log.read_head(root)}).problems


def test_an_untouched_log_is_intact(site: Site, capsys) -> None:
    assert site_log(site.root, "--verify") == 0
    out, err = capsys.readouterr()
    assert site.consents.read("digits.hospital-a").status.log == out.split()[-1]
    assert (out.split()[-1][:2], err) == ("4:", "")


def test_every_changed_byte_is_found(tmp_path: Path) -> None:
    for number in range(3):
        log.append(tmp_path, "result", {"round": number})
    text, head = (tmp_path / "audit/log.jsonl").read_bytes(), {"head": log.read_head(tmp_path)}
    assert not verify.verify(text.splitlines(), head).problems
    for at in range(len(text)):
        changed = text[:at] + bytes([text[at] ^ 1]) + text[at + 1 :]
        assert verify.verify(changed.removesuffix(b"\n").split(b"\n"), head).problems, at


@pytest.mark.thorough
@pytest.mark.parametrize("index", [0, 2, 3])
@pytest.mark.parametrize("edit", ["change", "remove", "repeat"])
def test_an_edited_line_is_found_and_later_entries_do_not_hide_it(
    site: Site, index: int, edit: str, capsys
) -> None:
    lines = site.file.read_bytes().splitlines(keepends=True)
    changed = lines[index].replace(b'"time":"2', b'"time":"1')
    lines[index] = {"change": changed, "remove": b"", "repeat": 2 * lines[index]}[edit]
    site.file.write_bytes(b"".join(lines))
    assert site_log(site.root, "--verify") == 1
    assert f"entry {index + 1} " in capsys.readouterr().err
    log.append(site.root, "result", {})
    site.restart()
    site.poll()
    assert site_log(site.root, "--csv") == 1


@pytest.mark.parametrize("kept", [0, 3])
def test_the_consent_shows_a_log_that_was_cut_together_with_its_head(
    site: Site, kept: int, capsys
) -> None:
    site.file.write_bytes(b"".join(site.file.read_bytes().splitlines(keepends=True)[:kept]))
    (site.root / "audit/head").unlink()
    assert site_log(site.root, "--verify") == 1
    assert "entry 4 is missing, according to the consent" in capsys.readouterr().err
    site.restart()
    site.poll()  # overwrites the consent's digest
    assert read_events(site.root)[-1] == log.MISMATCH
    assert site_log(site.root, "--verify") == 1


def test_only_a_digest_that_was_kept_elsewhere_shows_a_rewritten_folder(site: Site) -> None:
    noted = str(log.read_head(site.root))
    log.append(site.root, "result", {})
    assert site_log(site.root, "--expect", noted) == 0
    for name in ("audit", "consents"):
        shutil.rmtree(site.root / name)
    for _ in range(5):
        log.append(site.root, "result", {})
    assert site_log(site.root) == 0
    assert site_log(site.root, "--expect", noted) == 1


@pytest.mark.parametrize(
    "torn", [b'{"number":5,"ti', b"\0" * 40_000, b'{"num\n', b'{"num\n{"number":5,"time'], ids=len
)
def test_a_torn_last_line_stays_and_is_recorded(site: Site, torn: bytes, capsys) -> None:
    before = site.file.read_bytes() + torn
    site.file.write_bytes(before)
    assert site_log(site.root, "--verify") == 0
    assert "line 5 is incomplete" in capsys.readouterr().err
    log.append(site.root, "result", {})
    assert site.file.read_bytes().startswith(before)
    assert read_events(site.root)[-2:] == [log.TORN_LINE, "result"]
    assert find_problems(site.root) == []
    site.file.write_bytes(site.file.read_bytes().replace(before, before[: -len(torn)] + b"other\n"))
    assert find_problems(site.root)


def test_a_crash_before_the_line_break_and_the_head_loses_nothing(site: Site) -> None:
    head = (site.root / "audit/head").read_text()
    log.append(site.root, "result", {})
    (site.root / "audit/head").write_text(head)
    os.truncate(site.file, site.file.stat().st_size - 1)
    assert log.append(site.root, "result", {}).number == 6
    assert find_problems(site.root) == []


def test_an_entry_that_does_not_fit_leaves_nothing_behind(site: Site) -> None:
    before, limits = site.file.read_bytes(), resource.getrlimit(resource.RLIMIT_FSIZE)
    assert signal.getsignal(signal.SIGXFSZ) == signal.SIG_IGN
    with pytest.raises(OSError, match="too large"):  # noqa: PT012
        resource.setrlimit(resource.RLIMIT_FSIZE, (len(before) + 20, limits[1]))
        try:
            log.append(site.root, "result", {})
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert site.file.read_bytes() == before


def test_concurrent_writers_make_one_chain(tmp_path: Path) -> None:
    with ThreadPoolExecutor(4) as pool:
        marks = list(pool.map(lambda _: log.append(tmp_path, "result", {}), range(20)))
    assert sorted(mark.number for mark in marks) == list(range(1, 21))
    assert find_problems(tmp_path) == []
