"""In the image `recipes`, a site refuses a folder that would be lost with its container."""

from pathlib import Path

import pytest

from fedoperator.cli import main
from fedoperator.common import container_command
from fedoperator.common.errors import UsageError
from fedoperator.sites.records import account, container_storage

pytestmark = pytest.mark.promise

HOME = Path(container_command.HOME)
OWN, ANONYMOUS = "the container's own file system", "an anonymous volume"
VOLUMES, DIGITS = "/var/lib/docker/volumes", "0123456789abcdef" * 4


def a_mount(point, kind="ext4", source="/srv/site", *, id=2, parent=1) -> str:
    return f"{id} {parent} 254:0 {source} {point} rw,relatime shared:1 - {kind} /dev/vda rw\n"


def a_root(kind="overlay") -> str:
    return a_mount("/", kind, "/", id=1, parent=99)


@pytest.fixture
def table(tmp_path, monkeypatch) -> Path:
    monkeypatch.setenv(container_storage.CONTAINER_ENV, "1")
    monkeypatch.setattr(container_storage, "MOUNT_TABLE", tmp_path / "mountinfo")
    return tmp_path / "mountinfo"


@pytest.mark.parametrize(
    ("mounts", "place"),
    [
        ([], OWN),
        ([a_root()], OWN),
        ([a_root("btrfs")], OWN),
        ([a_root(), a_mount(f"{HOME}-old")], OWN),
        ([a_root(), a_mount(HOME / "north")], OWN),
        ([a_root("tmpfs"), a_mount("/var", "fuse.squashfuse_ll")], OWN),
        ([a_root(), a_mount(HOME, "fuse.fuse-overlayfs")], OWN),
        ([a_root(), a_mount(HOME, "tmpfs")], "a tmpfs"),
        ([a_root(), a_mount(HOME), a_mount(HOME, "tmpfs", id=3, parent=2)], "a tmpfs"),
        ([a_root(), a_mount(HOME), a_mount("/var", "tmpfs", id=3)], "a tmpfs"),
        (
            [a_root(), a_mount(HOME), a_mount(HOME / "privacy-ledgers", "tmpfs", id=3, parent=2)],
            "a tmpfs",
        ),
        ([a_root(), a_mount(HOME, source=f"{VOLUMES}/{DIGITS}/_data")], ANONYMOUS),
        (
            [a_root(), a_mount("/var", source="/pods/1/volumes/kubernetes.io~empty-dir/a")],
            ANONYMOUS,
        ),
    ],
)
def test_a_folder_that_ends_with_the_container_is_refused(table, mounts, place):
    table.write_text("".join(mounts))
    with pytest.raises(UsageError, match=f"is on {place}.*{container_command.HOME_FLAG}"):
        container_storage.check_lasting(HOME)


@pytest.mark.parametrize(
    ("mounts", "folder"),
    [
        ([a_root(), a_mount(HOME)], HOME),
        ([a_mount(HOME, "nfs4"), a_root()], HOME / "not/yet/made"),
        ([a_root(), a_mount(HOME, source=f"{VOLUMES}/fedtrain/_data")], HOME),
        ([a_root(), a_mount("/var", "tmpfs"), a_mount(HOME, id=3, parent=2)], HOME),
        ([a_mount("/", "rootfs", id=1, parent=1), a_mount(r"/my\040site")], Path("/my site")),
    ],
)
def test_a_folder_of_the_host_or_a_named_volume_is_accepted(table, mounts, folder):
    table.write_text("".join(mounts))
    container_storage.check_lasting(folder)
    with pytest.raises(UsageError):
        container_storage.check_lasting(Path("/elsewhere"))


def test_a_link_out_of_the_volume_is_followed(table, tmp_path):
    table.write_text(a_root() + a_mount(tmp_path))
    (tmp_path / "site").symlink_to("/elsewhere")
    with pytest.raises(UsageError, match="--volume FOLDER:/elsewhere"):
        container_storage.check_lasting(tmp_path / "site")


def test_without_a_table_of_mounts_only_the_image_refuses(table, monkeypatch):
    with pytest.raises(UsageError, match="cannot tell"):
        container_storage.check_lasting(HOME)
    monkeypatch.delenv(container_storage.CONTAINER_ENV)
    container_storage.check_lasting(HOME)


@pytest.mark.parametrize("has_out", [False, True])
def test_the_agent_refuses_before_it_writes_anything(table, tmp_path, monkeypatch, capsys, has_out):
    home, out = tmp_path / "home", tmp_path / "out"
    monkeypatch.setenv(account.HOME_ENV, str(home))
    table.write_text(a_root() + a_mount(home if has_out else out))
    # The missing CA would end an agent that the guard has let through.
    words = ["https://localhost:1", "--name=north", f"--scripts={tmp_path}", f"--ca={tmp_path}/no"]
    assert main.main(["site", "run", *words, *([f"--out={out}"] if has_out else [])]) == 1
    assert f"{out if has_out else home} is on {OWN}" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == [table]
