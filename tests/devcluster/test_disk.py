"""The release tests on clusters adapt to a small disk."""

import pytest

from devcluster import disk, report


@pytest.mark.parametrize(("free_gb", "workers"), [(35, 1), (69.9, 1), (70, 2), (500, 2)])
def test_a_small_disk_runs_one_test_at_a_time(free_gb, workers):
    assert disk.choose_workers(free_gb) == workers


def test_a_disk_without_room_for_one_test_is_refused():
    with pytest.raises(report.DevclusterError, match="14 GB"):
        disk.choose_workers(14)


def test_a_folder_that_does_not_exist_yet_has_the_room_of_its_parent(tmp_path):
    expected = pytest.approx(disk.measure_free_gb(tmp_path), rel=0.1)
    assert disk.measure_free_gb(tmp_path / "not/yet") == expected
