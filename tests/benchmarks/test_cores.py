"""The benchmark of the aggregator's cores runs real aggregations, and inverts Amdahl's law."""

import os

import pytest

from benchmarks import cores

pytestmark = [pytest.mark.release, pytest.mark.linux]


def test_it_aggregates_in_each_run_and_keeps_its_own_cpus(tmp_path, monkeypatch):
    monkeypatch.setattr(cores, "WEIGHTS", 100_000)
    monkeypatch.setattr(cores, "RUNS", 2)
    before = os.sched_getaffinity(0)
    assert len(cores.measure(str(tmp_path))[1]) == 2
    assert os.sched_getaffinity(0) == before


def test_the_table_has_the_serial_share():
    rows = cores.format_table({1: [9, 10, 14], 2: [6], 4: [4]}).splitlines()
    assert rows[-2].endswith("| 1.67 | 20% |")
    assert rows[-1].endswith("| 2.50 | 20% |")
