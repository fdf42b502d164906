"""The cores that a process may use under the CPU limits of its cgroups."""

import pytest

from fedtrain.common import limits

OWN_V1 = "3:cpuset:/other\n2:cpu,cpuacct:/docker/a\n0::/\n"
PERIOD_V1 = {"cpu/cpu.cfs_period_us": "100"}


@pytest.mark.parametrize(
    ("own", "files", "cores"),
    [
        (None, {}, 16),
        (None, {"cpu.max": "250 100"}, 2),
        ("0::/\n", {"cpu.max": "10 100"}, 1),
        ("0::/\n", {"cpu.max": "6400 100"}, 16),
        ("0::/user/job\n", {"user/job/cpu.max": "400 100", "other/cpu.max": "100 100"}, 4),
        ("0::/user/job\n", {"user/job/cpu.max": "max 100", "user/cpu.max": "300 100"}, 3),
        (OWN_V1, PERIOD_V1 | {"cpu/cpu.cfs_quota_us": "200"}, 2),
        (OWN_V1, PERIOD_V1 | {"cpu/cpu.cfs_quota_us": "-1"}, 16),
        (OWN_V1, {"cpu/docker/cpu.cfs_quota_us": "50", "cpu/docker/cpu.cfs_period_us": "10"}, 5),
    ],
)
def test_the_lowest_limit_above_a_process_counts(tmp_path, monkeypatch, own, files, cores):
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    if own is not None:
        texts["proc/self/cgroup"] = own
    for name, text in texts.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(limits, "Path", lambda path: tmp_path / path.lstrip("/"))
    monkeypatch.setattr(limits, "count_cpus", lambda: 16)
    assert limits.count_usable_cpus() == cores
