"""A key holder opens one set in a round, or refuses a volume that cannot guarantee that."""

import errno
import os
from pathlib import Path

import pytest

from benchmarks.harness.sealed_federation import updates
from fedtrain.common import mounts
from fedtrain.errors import FedtrainError
from fedtrain.files import publication

pytestmark = pytest.mark.promise

NAMES, SHAPES = ["a", "b", "c", "d"], {"w": (4,)}


@pytest.fixture
def mount(tmp_path, monkeypatch):
    """Make the scratch look like a file system of the given type, without hard links."""

    def mount_as(kind: str | None, code: int = errno.EOPNOTSUPP) -> None:
        def refuse(*_):
            raise OSError(code, os.strerror(code))

        device, table = tmp_path.stat().st_dev, tmp_path / "mountinfo"
        table.unlink(missing_ok=True)
        if kind is not None:
            own = f"{os.major(device)}:{os.minor(device)} / /scratch rw shared:1 - {kind} x rw"
            table.write_text(f"1 0 999:9 / /other rw - cifs x rw\n2 1 {own}\n")
        monkeypatch.setattr(mounts, "MOUNT_TABLE", table)
        monkeypatch.setattr(os, "link", refuse)

    return mount_as


@pytest.fixture(params=["link", "renameat2", "rename"])
def open_set(federation, mount, request, monkeypatch):
    """Ask a key holder to open set 1 or 2 of the same round, and return why it refuses, if so."""
    if request.param != "link":
        mount("cifs")
    if request.param == "rename":
        monkeypatch.setattr(publication, "_RENAME_NOREPLACE", 1 << 20)  # unknown, so EINVAL
    one, attempts = federation(NAMES, SHAPES), iter(range(1, 10))
    for name, update in updates(NAMES, SHAPES).items():
        one.train(name, update)
    one.gather(NAMES)
    one.gather(NAMES[:3], attempt=2)

    def ask(n: int) -> str | None:
        try:
            one.open("a", ["b", "c"], attempt=next(attempts), n=n)
        except FedtrainError as error:
            return error.reason
        return None

    return ask


def let_rival_record_first(monkeypatch, rival) -> None:
    link = os.link

    def link_late(source: Path, target: Path) -> None:
        monkeypatch.setattr(os, "link", link)
        rival(target)
        link(source, target)

    monkeypatch.setattr(os, "link", link_late)


@pytest.mark.thorough
@pytest.mark.parametrize("open_set", ["link"], indirect=True)
@pytest.mark.parametrize(
    ("kind", "code"), [("fuse.gcsfuse", errno.ENOSYS), ("nfs", errno.ENOTSUP), (None, errno.EPERM)]
)
def test_no_set_is_opened_on_a_bucket_or_an_unknown_volume(open_set, mount, kind, code):
    mount(kind, code)
    assert open_set(1) == "ScratchUnsupported"


@pytest.mark.thorough
def test_only_the_first_set_is_opened_again(open_set):
    assert [open_set(n) for n in (1, 2, 1)] == [None, "SetChanged", None]


@pytest.mark.thorough
def test_of_two_pods_with_different_sets_only_one_opens(open_set, monkeypatch):
    let_rival_record_first(monkeypatch, lambda _: open_set(2))
    assert [open_set(n) for n in (1, 1, 2)] == ["SetChanged", "SetChanged", None]


@pytest.mark.thorough
def test_the_file_of_an_older_pod_is_never_replaced(open_set, monkeypatch):
    let_rival_record_first(monkeypatch, lambda record: record.write_text("sha256:another"))
    assert open_set(1) in ("ScratchFailed", "SetChanged")  # a folder cannot replace a file
    assert open_set(1) == "SetChanged"


@pytest.mark.parametrize("open_set", ["renameat2", "rename"], indirect=True)
def test_a_record_that_lost_its_digest_allows_no_set(open_set, tmp_path):
    assert open_set(1) is None
    (digest,) = tmp_path.glob("**/opened/*/*")
    digest.unlink()
    assert open_set(2) == "ScratchFailed"
