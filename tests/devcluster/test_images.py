"""Builds of several checkouts, and interrupted ones, do not disturb each other."""

import datetime
import fcntl
import threading
import uuid

import pytest

from devcluster import images

pytestmark = [pytest.mark.release, pytest.mark.cluster]


@pytest.fixture
def name():
    name = f"localhost/fedtrain/test-{uuid.uuid4().hex[:8]}"
    yield name
    for tag in list_tags(name):
        images.remove(tag)


def list_tags(name):
    known = images.run_buildah("images", "--format", "{{.Name}}:{{.Tag}}").split()
    return {tag for tag in known if tag.startswith(name)}


def build(name, folder, *, day):
    (folder / "Dockerfile").write_text(f"FROM scratch\nCOPY Dockerfile /{uuid.uuid4().hex}\n")
    images.build(images.Build(tag=f"{name}:dev", context=folder, arguments=("BASE=scratch",)))
    return images.pin(f"{name}:dev", datetime.date(2026, 1, day))


def test_a_build_keeps_the_recent_images_of_other_checkouts(name, tmp_path):
    _, *recent = (build(name, tmp_path, day=day) for day in (1, 2, 3, 3))
    assert len(set(recent)) == 3
    assert list_tags(name) == {f"{name}:dev", *recent}


def test_the_container_of_an_interrupted_build_goes_with_its_image(name, tmp_path):
    left = images.run_buildah("from", "--pull-never", build(name, tmp_path, day=1)).strip()
    new = build(name, tmp_path, day=3)
    assert list_tags(name) == {f"{name}:dev", new}
    assert left not in images.run_buildah("containers")


def test_a_build_leaves_no_working_container(name, tmp_path):
    first = build(name, tmp_path, day=1)
    (tmp_path / "Dockerfile").write_text(f"FROM {first} AS a\nFROM scratch\nCOPY --from=a / /\n")
    images.build(images.Build(tag=f"{name}:copy", context=tmp_path, arguments=("BASE=scratch",)))
    assert name not in images.run_buildah("containers", "--notruncate")


def test_an_image_is_pinned_although_a_long_push_locks_the_storage(tmp_path, monkeypatch):
    storage = tmp_path / "storage.conf"  # of its own, so that other tests need not wait
    storage.write_text(
        f'[storage]\ndriver = "vfs"\ngraphroot = "{tmp_path}/root"\nrunroot = "{tmp_path}/run"\n'
    )
    monkeypatch.setenv("CONTAINERS_STORAGE_CONF", str(storage))
    image = images.pause()
    with (tmp_path / "root/vfs-layers/layers.lock").open("r+") as layers:
        fcntl.lockf(layers, fcntl.LOCK_EX)
        push = threading.Timer(65, fcntl.lockf, (layers, fcntl.LOCK_UN))
        push.start()
        try:
            pinned = images.pin(image, datetime.date(2027, 1, 1))
        finally:
            push.join()
    assert list_tags(pinned) == {pinned}
