"""Builds of several checkouts, and interrupted ones, do not disturb each other."""

import datetime
import uuid

import pytest

from devcluster import images, shell

pytestmark = [pytest.mark.release, pytest.mark.cluster]


@pytest.fixture
def name():
    name = f"localhost/fedtrain/test-{uuid.uuid4().hex[:8]}"
    yield name
    for tag in list_tags(name):
        images.remove(tag)


def list_tags(name):
    known = shell.run("buildah", "images", "--format", "{{.Name}}:{{.Tag}}").split()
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
    left = shell.run("buildah", "from", "--pull-never", build(name, tmp_path, day=1)).strip()
    new = build(name, tmp_path, day=3)
    assert list_tags(name) == {f"{name}:dev", new}
    assert left not in shell.run("buildah", "containers")


def test_a_build_leaves_no_working_container(name, tmp_path):
    first = build(name, tmp_path, day=1)
    (tmp_path / "Dockerfile").write_text(f"FROM {first} AS a\nFROM scratch\nCOPY --from=a / /\n")
    images.build(images.Build(tag=f"{name}:copy", context=tmp_path, arguments=("BASE=scratch",)))
    assert name not in shell.run("buildah", "containers", "--notruncate")
