"""The check that the release workflow runs before it pushes an image."""

import subprocess

import pytest

from devcluster import stack

pytestmark = [pytest.mark.release, pytest.mark.cluster]


def check(target, image):
    command = [stack.ROOT / "release/check-image", "buildah", target, image]
    return subprocess.run(command, capture_output=True, text=True, timeout=1500)


@pytest.mark.parametrize("target", ["controller", "tracker", "trainer", "recipes"])
def test_each_published_image_passes(target):
    ended = check(target, stack._build_stage(target))
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert f"the image {target} " in ended.stdout


def test_an_image_that_lacks_a_package_fails():
    ended = check("trainer", stack._build_stage("controller"))
    assert ended.returncode != 0
    assert "No module named 'torch'" in ended.stderr
