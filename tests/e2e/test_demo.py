"""Runs the code of `make demo`, with fewer rounds, on the cluster that the other tests use."""

import re
import runpy

import pytest

from devcluster import shell, stack
from tests.support.docs import ROOT
from tests.support.e2e import NAMESPACE

pytestmark = [pytest.mark.cluster, pytest.mark.release]


def test_the_demo_shows_its_rounds_its_metrics_and_a_command_that_works(dev_cluster, capsys):
    demo = runpy.run_path(str(ROOT / "examples" / "demo.py"))
    namespace = f"{NAMESPACE}-demo"
    try:
        demo["main"](rounds=2, namespace=namespace)
        said = capsys.readouterr().out
        assert "Succeeded" in shell.run("sh", "-c", re.search(r"^next: (.*)", said, re.M)[1])
    finally:
        stack.uninstall(namespace=namespace)
    first, second = map(float, re.findall(r"^round +\d  accuracy ([\d.]+)", said, re.M))
    assert 0.8 < first < second
    for metric in demo["METRICS"]:
        assert f"\n  {metric}{{" in said
