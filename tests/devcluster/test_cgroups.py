"""Tests that devcluster creates and removes the cluster's cgroups, with ordinary folders in place
of real cgroups.
"""

import threading

import pytest

from devcluster import cgroups

pytestmark = pytest.mark.release


def test_cgroups_that_vanish_do_not_stop_the_removal(tmp_path, monkeypatch):
    monkeypatch.setattr(cgroups, "hierarchies", lambda: [tmp_path])
    pods = tmp_path / "node" / "kubepods"
    for number in range(500):
        (pods / f"pod{number}" / "container").mkdir(parents=True)

    def vanish():
        for number in range(500):
            (pods / f"pod{number}" / "container").rmdir()
            (pods / f"pod{number}").rmdir()

    other = threading.Thread(target=vanish)
    other.start()
    while other.is_alive():
        cgroups.members("node")
    other.join()
    cgroups.remove("node")
    assert list(tmp_path.iterdir()) == []


def test_a_node_gets_the_controllers_of_v2_that_systemd_left_out(tmp_path, monkeypatch):
    monkeypatch.setattr(cgroups, "ROOT", tmp_path)
    monkeypatch.setattr(cgroups, "hierarchies", lambda: [tmp_path])
    (tmp_path / "cgroup.controllers").write_text("cpuset cpu memory hugetlb pids\n")
    (tmp_path / "cgroup.subtree_control").write_text("cpu memory pids\n")
    cgroups.create("node")
    assert (tmp_path / "cgroup.subtree_control").read_text() == "+cpuset +hugetlb"
