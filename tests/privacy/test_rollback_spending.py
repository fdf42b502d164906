"""A rollback lists what the later rounds have spent, or fails."""

import errno
import json
import os

import pytest

from fedtrain.contract import MANIFEST_FILE, spending
from tests.support.failing_disk import fail_to_inspect, fail_to_list


@pytest.fixture
def models(tmp_path):
    for number in (1, 10):
        (folder := tmp_path / f"global/{number}/1").mkdir(parents=True)
        (folder / MANIFEST_FILE).write_text(json.dumps({"last_accepted": {"a": [number, 1]}}))
    return tmp_path / "global"


def test_only_a_published_model_is_the_last(models):
    (models / "11/1").mkdir(parents=True)
    (models / "12").touch()
    assert spending.read_accepted(models / "1/1") == {"a": [10, 1]}
    assert spending.find_last_model(models / "missing") is None


@pytest.mark.promise
@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES])
@pytest.mark.parametrize(
    ("fail", "path"),
    [(fail_to_list, ""), (fail_to_list, "10"), (fail_to_inspect, f"10/1/{MANIFEST_FILE}")],
)
def test_a_failing_share_does_not_hide_later_rounds(models, monkeypatch, fail, path, number):
    fail(monkeypatch, models / path, number)
    with pytest.raises(OSError, match=os.strerror(number)):
        spending.read_accepted(models / "1/1")
