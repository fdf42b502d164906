"""A benchmark names the programs that it lacks before it measures anything."""

import pytest

from benchmarks import programs
from devcluster import shell


def test_missing_programs_are_named_with_their_packages(monkeypatch):
    monkeypatch.setenv("PATH", "/usr/bin")  # `require` extends it
    monkeypatch.setattr(shell, "has", lambda program: program == "openssl")
    programs.require("openssl")
    with pytest.raises(SystemExit, match=r"needs ip, nginx; .*install iproute2 nginx-light$"):
        programs.require("ip", "nginx", "openssl")
